import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.node.ObjectNode;

/** Reads a pair of schemas a line, and prints what Confluent's client makes of it. avro_oracle.py has the fields. */
public class AvroOracle {
    public static void main(String[] arguments) throws Exception {
        ObjectMapper mapper = new ObjectMapper();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream output = new PrintStream(System.out, false, StandardCharsets.UTF_8);

        for (String line = input.readLine(); line != null; line = input.readLine()) {
            JsonNode pair = mapper.readTree(line);
            ObjectNode answer = mapper.createObjectNode();
            AvroSchema older = describe(pair.get("old"), answer.putObject("old"));
            AvroSchema newer = describe(pair.get("new"), answer.putObject("new"));
            if (older != null && newer != null) {
                answer.put("backward", newer.isBackwardCompatible(older).isEmpty());
                answer.put("forward", older.isBackwardCompatible(newer).isEmpty());
            }
            output.println(answer);
        }
        output.flush();
    }

    /** Fills in the texts of a schema. Null if it is invalid. */
    private static AvroSchema describe(JsonNode source, ObjectNode texts) {
        List<SchemaReference> references = new ArrayList<>();
        Map<String, String> imports = new LinkedHashMap<>();
        for (JsonNode imported : source.get("imports")) {
            String name = imported.get("name").asText();
            references.add(new SchemaReference(name, name, 1));
            imports.put(name, imported.get("text").asText());
        }

        AvroSchema schema;
        try {
            schema = new AvroSchema(source.get("text").asText(), references, imports, null, true);
        } catch (RuntimeException refusal) {
            texts.put("error", refusal.toString());
            // Some wrong defaults make the check itself fail, with an unrelated message.
            boolean isDefault = Arrays.stream(refusal.getStackTrace()).anyMatch(frame -> frame.getMethodName().equals("validateDefault"));
            texts.put("has_wrong_default", isDefault);
            return null;
        }

        texts.put("served", schema.canonicalString());
        texts.put("resolved", schema.rawSchema().toString());
        try {
            texts.put("normalized", schema.normalize().canonicalString());
        } catch (RuntimeException failure) {
            texts.put("error", failure.toString());
        }
        return schema;
    }
}
