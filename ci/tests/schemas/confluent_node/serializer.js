// Confluent's client of the schema registry, with Avro. ../serializers.py describes the requests and responses.
const readline = require("node:readline");
const confluent = require("@confluentinc/schemaregistry");

function configuration(options) {
  return {
    autoRegisterSchemas: options["auto.register.schemas"] ?? true,
    useLatestVersion: options["use.latest.version"],
    useLatestWithMetadata: options["use.latest.with.metadata"],
    schemaIdSerializer: options["schema.id.serializer"] ? confluent.HeaderSchemaIdSerializer : undefined,
  };
}

async function respond({ urls, topic, value, bytes, headers, options }) {
  const client = new confluent.SchemaRegistryClient({ baseURLs: urls });
  if (bytes) {
    const deserializer = new confluent.AvroDeserializer(client, confluent.SerdeType.VALUE, {});
    const given = Object.fromEntries(headers.map(([name, header]) => [name, Buffer.from(header, "base64")]));
    return { value: await deserializer.deserialize(topic, Buffer.from(bytes, "base64"), given) };
  }

  const serializer = new confluent.AvroSerializer(client, confluent.SerdeType.VALUE, configuration(options));
  const added = {};
  const serialized = await serializer.serialize(topic, value, added);
  return {
    bytes: serialized.toString("base64"),
    headers: Object.entries(added).map(([name, header]) => [name, header.toString("base64")]),
  };
}

function refusal(error) {
  if (error.status === undefined) throw error;
  return { status: error.status, error: error.message };
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await respond(JSON.parse(line)).catch(refusal)));
  }
}

main();
