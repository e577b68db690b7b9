// Sends one record for each input line with a default kafka-go writer, and prints its result. Argument: BOOTSTRAP.
// src/replication/experiments/hiccups/producers.rs describes the lines.
package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/segmentio/kafka-go"
)

func main() {
	writer := &kafka.Writer{
		Addr:     kafka.TCP(strings.Split(os.Args[1], ",")...),
		Balancer: kafka.BalancerFunc(func(record kafka.Message, _ ...int) int { return record.Partition }),
	}
	input := bufio.NewReader(os.Stdin)
	for {
		var record kafka.Message
		var size int
		if _, err := fmt.Fscanln(input, &record.Topic, &record.Partition, &record.Key, &size); err != nil {
			return
		}
		record.Value = bytes.Repeat([]byte("x"), size)
		// A default writer blocks its caller until the batch is sent, which takes up to a second.
		go send(writer, record)
	}
}

func send(writer *kafka.Writer, record kafka.Message) {
	if err := writer.WriteMessages(context.Background(), record); err != nil {
		fmt.Println(string(record.Key), "failed", err)
	} else {
		fmt.Println(string(record.Key), "acknowledged")
	}
}
