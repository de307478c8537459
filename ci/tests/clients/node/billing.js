// Bills each order of the topic `orders`, with KafkaJS: billing.js STYLE [BUG]. Without a bug it is correct.

const { Kafka, Partitioners, logLevel } = require("kafkajs");

const [style, bug] = process.argv.slice(2);
const kafka = new Kafka({
  brokers: process.env.BOOTSTRAP_SERVERS.split(","),
  logLevel: logLevel.ERROR,
  retry: { restartOnFailure: () => process.exit(1) },
});
const consumer = kafka.consumer({ groupId: "billing", heartbeatInterval: 200, maxWaitTimeInMs: 50 });
const producer = kafka.producer({
  createPartitioner: Partitioners.DefaultPartitioner,
  // A retry could write an invoice twice.
  retry: style === "at-most-once" && bug !== "retries" ? { retries: 0 } : {},
});

// One send for each invoice. When a leader moves to a broker that has answered its part of a send, KafkaJS 2.2.4 does
// not retry the moved partition, and reports success.
function bill(messages) {
  const invoices = messages.map((order) => ({ value: JSON.stringify({ order: JSON.parse(order.value).id }) }));
  return Promise.all(invoices.map((invoice) => producer.send({ topic: "invoices", messages: [invoice] })));
}

async function eachBatch({ batch, resolveOffset }) {
  const { topic, partition, messages } = batch;
  const offset = String(BigInt(batch.lastOffset()) + 1n);
  const commit = () => consumer.commitOffsets([{ topic, partition, offset }]);

  try {
    if (style === "at-most-once") {
      await commit();
      await bill(messages);
    } else {
      const billing = bill(messages);
      if (bug !== "no-await") {
        await billing;
      }
      await commit();
    }
  } catch (error) {
    console.error(String(error));
    process.exit(1);
  }
  resolveOffset(batch.lastOffset());
}

async function main() {
  await producer.connect();
  await consumer.connect();
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  await consumer.run({ autoCommit: false, eachBatch });
}

main();
