import org.apache.kafka.clients.producer.{KafkaProducer, ProducerRecord}
import org.apache.kafka.common.serialization.StringSerializer

import scala.jdk.CollectionConverters.*
import scala.util.Using

/** Sends orders as JSON, and fails unless the brokers have acknowledged every one of them. */
@main def Produce(bootstrapServers: String, topic: String, count: Int): Unit =
  // The defaults are acks=all and idempotence, so a retry neither duplicates nor reorders records.
  val config = Map[String, AnyRef]("bootstrap.servers" -> bootstrapServers)
  Using.resource(KafkaProducer(config.asJava, StringSerializer(), StringSerializer())) { producer =>
    for numbers <- (0 until count).grouped(1000) do
      val acknowledgements = numbers.map { number =>
        // Records with the same key go to the same partition, so each customer's orders stay in order.
        val customer = number % 10
        val order = s"""{"id": $number, "customer": $customer, "cents": ${100 + number}}"""
        producer.send(ProducerRecord(topic, customer.toString, order))
      }
      acknowledgements.foreach(_.get())
  }
  println(s"sent $count orders")
