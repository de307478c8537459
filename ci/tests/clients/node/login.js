// Logs in with kafkajs, writes a record and reads it in a group. The arguments are those of ../go/login.
const { readFileSync } = require("node:fs");
const { Kafka, logLevel } = require("kafkajs");

async function main([, address, topic, authority, mechanism, username, secret]) {
  const own = mechanism === "SSL" ? { key: readFileSync(secret), cert: readFileSync(secret) } : {};
  const login = { mechanism, username, password: secret, oauthBearerProvider: async () => ({ value: secret }) };
  const kafka = new Kafka({
    brokers: [address],
    ssl: { ca: readFileSync(authority), ...own },
    sasl: mechanism === "SSL" ? undefined : login,
    logLevel: logLevel.NOTHING,
    retry: { retries: 2 },
  });
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic, messages: [{ value: "hello" }] });
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  await consumer.subscribe({ topic, fromBeginning: true });
  return new Promise((resolve, reject) => {
    consumer.run({ eachMessage: async ({ message }) => resolve(message.value.toString()) }).catch(reject);
  });
}

main(process.argv.slice(2)).then(
  (value) => process.stdout.write(`${value}\n`, () => process.exit(0)),
  (error) => process.stderr.write(`${error}\n`, () => process.exit(1)),
);
