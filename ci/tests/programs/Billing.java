// Bills each order of the topic `orders`, with Kafka's own clients: Billing STYLE [BUG]. Without a bug it is correct.

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

public class Billing {
    private static final Duration POLL = Duration.ofMillis(50);
    private static String bug = "";

    public static void main(String[] arguments) {
        if (arguments.length > 1) {
            bug = arguments[1];
        }
        try {
            switch (arguments[0]) {
                case "exactly-once" -> exactlyOnce();
                case "queue" -> queue();
                case "streams" -> streams();
                default -> throw new IllegalArgumentException(arguments[0]);
            }
        } catch (Exception error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static Properties settings(Map<String, String> own) {
        Properties all = new Properties();
        all.put("bootstrap.servers", System.getenv("BOOTSTRAP_SERVERS"));
        all.putAll(own);
        return all;
    }

    private static KafkaProducer<String, String> producer(Map<String, String> own) {
        return new KafkaProducer<>(settings(own), new StringSerializer(), new StringSerializer());
    }

    private static ProducerRecord<String, String> invoice(ConsumerRecord<String, String> order) {
        return new ProducerRecord<>("invoices", order.key(), "invoice for " + order.value());
    }

    // A group of the consumer protocol.
    private static void exactlyOnce() {
        var producer = producer(Map.of("transactional.id", "billing-" + System.getenv("INSTANCE")));
        producer.initTransactions();

        var options = Map.of(
                "group.id", "billing",
                "group.protocol", "consumer",
                "enable.auto.commit", "false",
                "auto.offset.reset", "earliest",
                "isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(settings(options), new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("orders"));

        while (true) {
            ConsumerRecords<String, String> orders = consumer.poll(POLL);
            if (orders.isEmpty()) {
                continue;
            }

            producer.beginTransaction();
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            for (ConsumerRecord<String, String> order : orders) {
                producer.send(invoice(order));
                offsets.put(new TopicPartition(order.topic(), order.partition()), new OffsetAndMetadata(order.offset() + 1));
            }

            if (bug.equals("commits-first")) {
                consumer.commitSync(offsets);
            } else {
                producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            }
            producer.commitTransaction();
        }
    }

    // A share group.
    private static void queue() throws Exception {
        var producer = producer(Map.of());
        var options = settings(Map.of("group.id", "billing", "fetch.max.wait.ms", "50"));
        var consumer = new KafkaShareConsumer<>(options, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("orders"));

        while (true) {
            // It acknowledges the records of the last poll.
            ConsumerRecords<String, String> orders = consumer.poll(POLL);

            List<Future<RecordMetadata>> sent = new ArrayList<>();
            orders.forEach(order -> sent.add(producer.send(invoice(order))));
            if (!bug.equals("does-not-wait")) {
                for (Future<RecordMetadata> delivery : sent) {
                    delivery.get();
                }
            }
        }
    }

    // Counts the orders of each amount, through a repartition topic and a store.
    private static void streams() {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream("orders", Consumed.with(Serdes.String(), Serdes.String()))
                .groupBy((key, order) -> order.replaceAll(".*amount\\D*(\\d+).*", "$1"), Grouped.with(Serdes.String(), Serdes.String()))
                .count(Materialized.as(Stores.inMemoryKeyValueStore("counts")))
                .toStream()
                .mapValues(String::valueOf)
                .to("invoices", Produced.with(Serdes.String(), Serdes.String()));

        var options = Map.of(
                "application.id", "billing",
                "processing.guarantee", bug.equals("no-transactions") ? "at_least_once" : "exactly_once_v2",
                "commit.interval.ms", "100",
                "state.dir", "state-" + ProcessHandle.current().pid(),
                "consumer.heartbeat.interval.ms", "200");
        KafkaStreams streams = new KafkaStreams(builder.build(), settings(options));
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
    }
}
