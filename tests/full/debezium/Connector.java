import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Properties;

/** Connector PROPERTIES OUTPUT: writes a connector's records as JSON lines until it is killed. */
public class Connector {
  public static void main(String[] arguments) throws Exception {
    var properties = new Properties();
    properties.load(new FileReader(arguments[0]));
    var output = new PrintStream(arguments[1], StandardCharsets.UTF_8);
    DebeziumEngine.create(Json.class)
        .using(properties)
        .notifying(record -> output.println("{\"key\":" + record.key() + ",\"value\":" + record.value() + "}"))
        .build()
        .run();
    System.exit(1);
  }
}
