package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// produceLines sends one record for each input line with franz-go's defaults, which include idempotence, and prints its
// result. src/replication/experiments/hiccups/producers.rs describes the lines.
func produceLines(bootstrap string) {
	producer := client(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	input := bufio.NewReader(os.Stdin)
	for {
		var record kgo.Record
		var size int
		if _, err := fmt.Fscanln(input, &record.Topic, &record.Partition, &record.Key, &size); err != nil {
			return
		}
		record.Value = bytes.Repeat([]byte("x"), size)
		producer.Produce(context.Background(), &record, printResult)
	}
}

func printResult(record *kgo.Record, err error) {
	if err != nil {
		fmt.Println(string(record.Key), "failed", err)
	} else {
		fmt.Println(string(record.Key), "acknowledged")
	}
}
