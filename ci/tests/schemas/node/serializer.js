// KafkaJS's client of the schema registry. ../serializers.py describes the requests and responses.
const readline = require("node:readline");
const { SchemaRegistry } = require("@kafkajs/confluent-schema-registry");

async function respond({ urls, topic, schemaType, schema, references, value, bytes }) {
  // It takes one URL only.
  const registry = new SchemaRegistry({ host: urls.at(-1) });
  if (bytes) return { value: await registry.decode(Buffer.from(bytes, "base64")) };

  const { id } = await registry.register({ type: schemaType, schema, references }, { subject: `${topic}-value` });
  return { bytes: (await registry.encode(id, value)).toString("base64") };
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
