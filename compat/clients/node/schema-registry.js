// Writes and reads validated topics with @kafkajs/confluent-schema-registry in Avro, Protobuf and JSON Schema.
const assert = require('node:assert/strict')
const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')
const { Kafka, logLevel } = require('kafkajs')

const [broker, writerUrl, readerUrl] = process.argv.slice(2)
const kafka = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING })
const writer = new SchemaRegistry({ host: writerUrl })
const reader = new SchemaRegistry({ host: readerUrl })

const order = { home: { city: 'Zürich' } }
const formats = [
  {
    type: 'AVRO',
    name: 'js.Address',
    address: '{"type": "record", "name": "js.Address", "fields": [{"name": "city", "type": "string"}]}',
    schema: '{"type": "record", "name": "js.Order", "fields": [{"name": "home", "type": "js.Address"}]}',
  },
  {
    type: 'PROTOBUF',
    name: 'js/address.proto',
    address: 'syntax = "proto3"; package js; message Address { string city = 1; }',
    schema: 'syntax = "proto3"; package js; import "js/address.proto"; message Order { Address home = 1; }',
  },
  {
    type: 'JSON',
    name: 'js-address.json',
    address: '{"$id": "js-address.json", "type": "object", "properties": {"city": {"type": "string"}}}',
    schema: '{"type": "object", "properties": {"home": {"$ref": "js-address.json"}}}',
  },
].map(format => ({ ...format, topic: `js-${format.type}` }))

const createTopics = async () => {
  const topics = formats.map(({ type, topic }) => ({
    topic,
    numPartitions: 1,
    replicationFactor: 2,
    configEntries: [
      { name: 'confluent.value.schema.validation', value: 'true' },
      // This client omits Protobuf's message indexes, so only the schema ID of those records is valid.
      { name: 'klamm.schema.payload.validation', value: String(type !== 'PROTOBUF') },
    ],
  }))
  const admin = kafka.admin()
  await admin.connect()
  await admin.createTopics({ topics, waitForLeaders: false })
  await admin.disconnect()
}

const produce = async (producer, { type, name, address, schema, topic }) => {
  const subject = `${topic}-address`
  const { id: addressId } = await writer.register({ type, schema: address }, { subject })
  assert.equal(await reader.getRegistryIdBySchema(subject, { type, schema: address }), addressId)
  const incompatible = address.replace('string', type === 'PROTOBUF' ? 'bool' : 'boolean')
  await assert.rejects(writer.register({ type, schema: incompatible }, { subject }), { status: 409 })

  const references = [{ name, subject, version: 1 }]
  const { id } = await writer.register({ type, schema, references }, { subject: `${topic}-value` })
  assert.equal(await reader.getLatestSchemaId(`${topic}-value`), id)
  const send = value => producer.send({ topic, messages: [{ value }] })
  await send(await writer.encode(id, order))
  await assert.rejects(send(await writer.encode(addressId, order.home)), { type: 'INVALID_RECORD' })
}

const consume = async () => {
  const consumer = kafka.consumer({ groupId: 'js', maxWaitTimeInMs: 100 })
  await consumer.connect()
  await consumer.subscribe({ topics: formats.map(({ topic }) => topic), fromBeginning: true })
  const values = []
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => {
      if (values.push(message.value) === formats.length) resolve()
    }
    consumer.run({ eachMessage }).catch(reject)
  })
  await consumer.disconnect()
  return values
}

const main = async () => {
  await createTopics()
  const producer = kafka.producer({ allowAutoTopicCreation: false })
  await producer.connect()
  for (const format of formats) await produce(producer, format)
  await producer.disconnect()
  for (const value of await consume()) assert.equal(JSON.stringify(await reader.decode(value)), JSON.stringify(order))
}

// The exit code also reports a failure if Node.js runs out of events before `main` finishes.
process.exitCode = 1
main().then(() => process.exit(0))
