import java.util.Properties;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.kafka.bolt.KafkaBolt;
import org.apache.storm.kafka.bolt.mapper.FieldNameBasedTupleToKafkaMapper;
import org.apache.storm.kafka.bolt.selector.DefaultTopicSelector;
import org.apache.storm.kafka.spout.KafkaSpout;
import org.apache.storm.kafka.spout.KafkaSpoutConfig;
import org.apache.storm.topology.TopologyBuilder;

/** Copies the topic `in` to the topic `out`, at least once. Argument: the broker. */
public class Copy {
    public static void main(String[] arguments) throws Exception {
        String broker = arguments[0];
        KafkaSpoutConfig<String, String> spout = KafkaSpoutConfig.builder(broker, "in")
                .setProp(ConsumerConfig.GROUP_ID_CONFIG, "copy")
                .setOffsetCommitPeriodMs(500)
                .build();
        Properties producer = new Properties();
        producer.put("bootstrap.servers", broker);
        producer.put("acks", "all");
        producer.put("key.serializer", "org.apache.kafka.common.serialization.StringSerializer");
        producer.put("value.serializer", "org.apache.kafka.common.serialization.StringSerializer");
        KafkaBolt<String, String> bolt = new KafkaBolt<String, String>()
                .withProducerProperties(producer)
                .withTopicSelector(new DefaultTopicSelector("out"))
                .withTupleToKafkaMapper(new FieldNameBasedTupleToKafkaMapper<>("key", "value"));

        TopologyBuilder topology = new TopologyBuilder();
        topology.setSpout("in", new KafkaSpout<>(spout));
        topology.setBolt("out", bolt).shuffleGrouping("in");
        LocalCluster cluster = new LocalCluster();
        cluster.submitTopology("copy", new Config(), topology.createTopology());
        Thread.currentThread().join();
    }
}
