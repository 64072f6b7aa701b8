import io.debezium.engine.ChangeEvent;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import io.debezium.engine.format.KeyValueHeaderChangeEventFormat;
import io.debezium.engine.format.Protobuf;
import io.debezium.engine.format.SerializationFormat;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * KafkaConnector BROKER NAME=VALUE...: runs a Debezium connector and produces its records to Kafka. They are Protobuf if
 * the converter has a schema registry, and otherwise JSON.
 */
public class KafkaConnector {
  public static void main(String[] arguments) {
    var settings = new Properties();
    for (int i = 1; i < arguments.length; i++) {
      var pair = arguments[i].split("=", 2);
      settings.put(pair[0], pair[1]);
    }
    if (settings.containsKey("converter.schema.registry.url")) {
      run(Protobuf.class, arguments[0], settings);
    } else {
      run(Json.class, arguments[0], settings);
    }
  }

  static byte[] bytes(Object part) {
    return part instanceof String text ? text.getBytes(StandardCharsets.UTF_8) : (byte[]) part;
  }

  static <T> void run(Class<? extends SerializationFormat<T>> format, String broker, Properties settings) {
    Map<String, Object> options = Map.of(
        "bootstrap.servers", broker, "delivery.timeout.ms", 600_000, "max.block.ms", 600_000);
    var producer = new KafkaProducer<>(options, new ByteArraySerializer(), new ByteArraySerializer());
    DebeziumEngine.Builder<ChangeEvent<T, T>> builder =
        DebeziumEngine.create(KeyValueHeaderChangeEventFormat.of(format, format, Json.class));
    builder.using(settings).notifying((events, committer) -> {
      for (var event : events) {
        var record = new ProducerRecord<>(event.destination(), bytes(event.key()), bytes(event.value()));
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
