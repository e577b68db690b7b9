package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

// The input is read ahead by this many records, so that a blocked producer does not block the test.
const pendingRecordsMax = 100_000

// produceLines sends one record for each input line with sarama's default acks, retries and timeouts, and prints its
// result. src/replication/experiments/hiccups/producers.rs describes the lines.
func produceLines(bootstrap string) {
	options := sarama.NewConfig()
	options.Producer.Partitioner = sarama.NewManualPartitioner
	options.Producer.Return.Successes = true
	producer, err := sarama.NewAsyncProducer(strings.Split(bootstrap, ","), options)
	check(err)
	pending := make(chan *sarama.ProducerMessage, pendingRecordsMax)
	go func() {
		for record := range pending {
			producer.Input() <- record
		}
	}()
	go func() {
		for record := range producer.Successes() {
			fmt.Println(record.Key, "acknowledged")
		}
	}()
	go func() {
		for failure := range producer.Errors() {
			fmt.Println(failure.Msg.Key, "failed", failure.Err)
		}
	}()
	input := bufio.NewReader(os.Stdin)
	for {
		var topic, key string
		var partition int32
		var size int
		if _, err := fmt.Fscanln(input, &topic, &partition, &key, &size); err != nil {
			return
		}
		record := message(topic, partition, strings.Repeat("x", size))
		record.Key = sarama.StringEncoder(key)
		pending <- record
	}
}
