import static org.apache.spark.sql.functions.explode;
import static org.apache.spark.sql.functions.expr;

import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** Counts the words of the topic `lines` into the topic `counts`. Arguments: the broker's address, the checkpoint. */
public class WordCount {
    public static void main(String[] arguments) throws Exception {
        SparkSession spark = SparkSession.builder()
                .master("local[2]")
                .config("spark.ui.enabled", false)
                .config("spark.sql.shuffle.partitions", 2)
                .getOrCreate();
        spark.readStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", arguments[0])
                .option("subscribe", "lines")
                .option("startingOffsets", "earliest")
                .option("maxOffsetsPerTrigger", 3000)
                .load()
                .select(explode(expr("split(string(value), ' ')")).as("key"))
                .groupBy("key")
                .count()
                .select(expr("key"), expr("string(count)").as("value"))
                .writeStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", arguments[0])
                .option("topic", "counts")
                .option("checkpointLocation", arguments[1])
                .outputMode("update")
                .trigger(Trigger.AvailableNow())
                .start()
                .awaitTermination();
    }
}
