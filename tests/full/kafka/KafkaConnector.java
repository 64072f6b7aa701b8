import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** KafkaConnector BROKER NAME=VALUE...: runs a Debezium connector and produces its records to Kafka. */
public class KafkaConnector {
  public static void main(String[] arguments) {
    var settings = new Properties();
    for (int i = 1; i < arguments.length; i++) {
      var pair = arguments[i].split("=", 2);
      settings.put(pair[0], pair[1]);
    }
    Map<String, Object> options = Map.of(
        "bootstrap.servers", arguments[0], "delivery.timeout.ms", 600_000, "max.block.ms", 600_000);
    var producer = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer());
    DebeziumEngine.create(Json.class).using(settings).notifying((events, committer) -> {
      for (var event : events) {
        var record = new ProducerRecord<>(event.destination(), event.key(), event.value());
        for (var header : event.headers()) {
          record.headers().add(header.getKey(), header.getValue().toString().getBytes(StandardCharsets.UTF_8));
        }
        producer.send(record, (sent, error) -> {
          if (error != null) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
          }
        });
        committer.markProcessed(event);
      }
      producer.flush();
      committer.markBatchFinished();
    }).build().run();
  }
}
