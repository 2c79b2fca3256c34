import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Runs rounds until it is killed, and exits at the first error. A round creates a topic, appends to it and to
 * the first topic, and reads both from the start. The arguments are bootstrap.servers and the number of brokers.
 */
public final class Workload {
    private static final int RECORDS = 20;

    public static void main(String[] args) {
        try {
            run(Map.of("bootstrap.servers", args[0]), Short.parseShort(args[1]));
        } catch (Throwable e) {
            e.printStackTrace();
            System.exit(1);
        }
    }

    private static void run(Map<String, Object> config, short brokers) throws Exception {
        Admin admin = Admin.create(config);
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        while (admin.describeCluster().nodes().get().size() < brokers) {
            Thread.sleep(50); // the test limits the time
        }
        for (int round = 0; ; round++) {
            String topic = "topic-" + round;
            try {
                admin.createTopics(List.of(new NewTopic(topic, 1, brokers))).all().get();
            } catch (ExecutionException e) {
                // A broker that retries after a connection loss can find its own znode.
                if (!(e.getCause() instanceof TopicExistsException)) {
                    throw e;
                }
                System.out.println("already exists: " + topic);
            }
            append(producer, consumer, topic, 0);
            append(producer, consumer, "topic-0", (round + 1) * RECORDS);
            System.out.println("verified round " + round);
        }
    }

    /** Appends consecutive numbers, and checks that the topic then holds every number once and in order. */
    private static void append(
            KafkaProducer<String, String> producer, KafkaConsumer<String, String> consumer, String topic, int first)
            throws Exception {
        List<Future<?>> sent = new ArrayList<>();
        for (int i = first; i < first + RECORDS; i++) {
            sent.add(producer.send(new ProducerRecord<>(topic, String.valueOf(i))));
        }
        for (Future<?> acknowledgment : sent) {
            acknowledgment.get();
        }
        var partition = new TopicPartition(topic, 0);
        consumer.assign(List.of(partition));
        consumer.seek(partition, 0);
        Instant deadline = Instant.now().plusSeconds(60);
        for (int next = 0; next < first + RECORDS; ) {
            if (Instant.now().isAfter(deadline)) {
                throw new IllegalStateException(topic + " lacks record " + next);
            }
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                if (!record.value().equals(String.valueOf(next++))) {
                    throw new IllegalStateException("unexpected " + record);
                }
            }
        }
    }
}
