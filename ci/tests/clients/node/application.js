// An application of kafkajs, as ci/harness/applications.py describes it. kafkajs has no static members.
const { Kafka, logLevel } = require("kafkajs");

const [brokers, topic, groupId] = process.argv.slice(4);
const kafka = new Kafka({ brokers: brokers.split(","), logLevel: logLevel.NOTHING, retry: { maxRetryTime: 1000, retries: 100 } });
const consumer = kafka.consumer({ groupId, sessionTimeout: 6000, heartbeatInterval: 500, maxWaitTimeInMs: 500 });
process.on("SIGTERM", () => consumer.disconnect().then(() => process.exit(0)));

(async () => {
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => console.log(message.value.toString()) });
})();
