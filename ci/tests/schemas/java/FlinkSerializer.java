import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.node.ObjectNode;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumReader;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericRecord;
import org.apache.flink.avro.shaded.org.apache.avro.io.DecoderFactory;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroDeserializationSchema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroSerializationSchema;

/** Flink's format avro-confluent, without a job. ../serializers.py describes the requests and responses. */
public class FlinkSerializer {
    private static final ObjectMapper MAPPER = new ObjectMapper();

    public static void main(String[] arguments) throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream output = new PrintStream(System.out, true, StandardCharsets.UTF_8);

        for (String line = input.readLine(); line != null; line = input.readLine()) {
            try {
                output.println(respond(MAPPER.readTree(line)));
            } catch (Exception failure) {
                output.println(refusal(failure));
            }
        }
    }

    private static ObjectNode respond(JsonNode request) throws Exception {
        List<String> urls = new ArrayList<>();
        request.get("urls").forEach(url -> urls.add(url.asText()));
        String registry = String.join(",", urls);

        Schema.Parser parser = new Schema.Parser();
        request.get("imports").forEach(text -> parser.parse(text.asText()));
        Schema schema = parser.parse(request.get("schema").asText());

        if (request.has("bytes")) {
            var format = ConfluentRegistryAvroDeserializationSchema.forGeneric(schema, registry);
            GenericRecord record = format.deserialize(request.get("bytes").binaryValue());
            return MAPPER.createObjectNode().set("value", MAPPER.readTree(record.toString()));
        }

        var json = DecoderFactory.get().jsonDecoder(schema, request.get("value").toString());
        GenericRecord record = new GenericDatumReader<GenericRecord>(schema).read(null, json);
        String subject = request.get("topic").asText() + "-value";
        var format = ConfluentRegistryAvroSerializationSchema.forGeneric(subject, schema, registry);
        return MAPPER.createObjectNode().put("bytes", format.serialize(record));
    }

    /** Throws the failure again, unless a request to the registry has caused it. */
    private static ObjectNode refusal(Exception failure) throws Exception {
        for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
            ObjectNode response = MAPPER.createObjectNode().put("error", cause.getMessage());
            if (cause instanceof RestClientException refused) {
                return response.put("status", refused.getStatus());
            }
            if (cause instanceof SocketException || cause instanceof SocketTimeoutException) {
                return response.putNull("status");
            }
        }
        throw failure;
    }
}
