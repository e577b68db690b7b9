// Consumes a topic with the default settings of kafkajs, and prints the partition of each record.
const { Kafka, logLevel } = require('kafkajs')

const [broker, topic, groupId] = process.argv.slice(2)

const main = async () => {
  const consumer = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING }).consumer({ groupId })
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    // The first join can arrive while a new node loads the group's partition. kafkajs then restarts the consumer.
    if (payload.restart && payload.error.type === 'GROUP_LOAD_IN_PROGRESS') return
    console.error(payload.error)
    process.exit(1)
  })
  await consumer.connect()
  await consumer.subscribe({ topic })
  await consumer.run({ eachMessage: async ({ partition }) => console.log(String(partition)) })
}

main()
