import org.apache.kafka.clients.consumer.KafkaConsumer
import org.apache.kafka.common.serialization.StringDeserializer

import java.time.Duration
import scala.concurrent.duration.*
import scala.jdk.CollectionConverters.*
import scala.util.Using

private val IdleTimeout = 3.seconds

/** Prints records, and commits each batch afterwards, so a crash repeats a batch instead of losing it.
  *
  * Exits when the assigned partitions have had no records for three seconds.
  */
@main def Consume(bootstrapServers: String, topic: String, group: String): Unit =
  val config = Map[String, AnyRef](
    "bootstrap.servers" -> bootstrapServers,
    "group.id" -> group,
    "group.protocol" -> "consumer",
    "auto.offset.reset" -> "earliest",
    "enable.auto.commit" -> "false"
  )
  Using.resource(KafkaConsumer(config.asJava, StringDeserializer(), StringDeserializer())) { consumer =>
    consumer.subscribe(List(topic).asJava)
    var deadline = IdleTimeout.fromNow
    while deadline.hasTimeLeft() do
      val batch = consumer.poll(Duration.ofMillis(200))
      batch.forEach(record => println(record.value))
      if !batch.isEmpty then consumer.commitSync()
      if !batch.isEmpty || consumer.assignment.isEmpty then deadline = IdleTimeout.fromNow
  }
