package main

import "github.com/IBM/sarama"

// produceKeys sends one record for each key with sarama's default partitioner.
func produceKeys(broker, topic, value string, keys []string) {
	options := sarama.NewConfig()
	options.Producer.Return.Successes = true
	producer, err := sarama.NewSyncProducer([]string{broker}, options)
	check(err)
	for _, key := range keys {
		record := sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder(key), Value: sarama.StringEncoder(value)}
		_, _, err := producer.SendMessage(&record)
		check(err)
	}
	check(producer.Close())
}
