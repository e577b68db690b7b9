package main

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// produceKeys sends one record for each key with franz-go's default partitioner.
func produceKeys(broker, topic, value string, keys []string) {
	producer, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.DefaultProduceTopic(topic))
	check(err)
	defer producer.Close()
	for _, key := range keys {
		check(producer.ProduceSync(context.Background(), kgo.KeyStringRecord(key, value)).FirstErr())
	}
}
