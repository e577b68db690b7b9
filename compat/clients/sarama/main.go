// What a service that copies a topic by transactions does with sarama: a consumer group whose offsets are committed with what
// was written. Prints what it sees, and checks that every record is there once and in order.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/IBM/sarama"
)

const (
	partitions = 3
	records    = 200
	// Records of one transaction; of so many transactions one is aborted first.
	atOnce    = 50
	abortedOf = 3
)

func main() {
	log.SetFlags(0)
	sarama.Logger = log.New(io.Discard, "", 0)
	if os.Args[1] == "keyed-producer" {
		produceKeys(os.Args[2], os.Args[3], os.Args[4], os.Args[5:])
		return
	}
	if os.Args[1] == "line-producer" {
		produceLines(os.Args[2])
		return
	}
	if os.Args[1] == "member" {
		runMember(os.Args[2], os.Args[3], os.Args[4])
		return
	}
	broker, name := os.Args[1], os.Args[2]
	if len(os.Args) > 3 && os.Args[3] == "secured" {
		secured(broker, name)
		return
	}
	input, output := name+"-input", name+"-output"
	admin, err := sarama.NewClusterAdmin([]string{broker}, config())
	check(err)
	for _, topic := range []string{input, output} {
		check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1}, false))
	}
	check(admin.Close())
	fill(broker, input)

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	group, err := sarama.NewConsumerGroup([]string{broker}, name, config())
	check(err)
	copier := &copier{broker: broker, name: name, output: output, done: make(chan struct{}, partitions)}
	consumed := make(chan error)
	go func() { consumed <- group.Consume(ctx, []string{input}, copier) }()
	for range partitions {
		select {
		case <-copier.done:
		case err := <-consumed:
			log.Fatalf("the session ended: %v", err)
		}
	}
	cancel()
	<-consumed
	check(group.Close())
	fmt.Println("aborted first", copier.hasAborted)
	readBack(broker, output)
}

func config() *sarama.Config {
	c := sarama.NewConfig()
	c.Version = sarama.V3_6_0_0
	c.Consumer.Offsets.Initial = sarama.OffsetOldest
	c.Consumer.Offsets.AutoCommit.Enable = false
	c.Consumer.IsolationLevel = sarama.ReadCommitted
	c.Producer.Partitioner = sarama.NewManualPartitioner
	c.Producer.Return.Successes = true
	return c
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func fill(broker, topic string) {
	producer, err := sarama.NewSyncProducer([]string{broker}, config())
	check(err)
	for n := range records {
		batch := []*sarama.ProducerMessage{}
		for p := range int32(partitions) {
			batch = append(batch, message(topic, p, strconv.Itoa(n)))
		}
		check(producer.SendMessages(batch))
	}
	check(producer.Close())
}

func message(topic string, partition int32, value string) *sarama.ProducerMessage {
	return &sarama.ProducerMessage{Topic: topic, Partition: partition, Value: sarama.StringEncoder(value)}
}

type copier struct {
	broker, name, output string
	hasAborted           [partitions]bool
	done                 chan struct{}
}

func (*copier) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*copier) Cleanup(sarama.ConsumerGroupSession) error { return nil }

// ConsumeClaim has a producer for each partition, as sarama's own example does.
func (c *copier) ConsumeClaim(_ sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	options := config()
	options.Producer.Idempotent = true
	options.Producer.RequiredAcks = sarama.WaitForAll
	options.Net.MaxOpenRequests = 1
	options.Producer.Transaction.ID = fmt.Sprint(c.name, claim.Partition())
	producer, err := sarama.NewSyncProducer([]string{c.broker}, options)
	check(err)
	defer producer.Close()
	for ended, copied := 0, 0; copied < records; ended++ {
		read := []*sarama.ConsumerMessage{}
		for range atOnce {
			read = append(read, <-claim.Messages())
		}
		if ended%abortedOf == 1 {
			c.write(producer, read)
			check(producer.AbortTxn())
			c.hasAborted[claim.Partition()] = true
		}
		c.write(producer, read)
		check(producer.CommitTxn())
		copied += len(read)
	}
	c.done <- struct{}{}
	return nil
}

func (c *copier) write(producer sarama.SyncProducer, read []*sarama.ConsumerMessage) {
	check(producer.BeginTxn())
	for _, record := range read {
		_, _, err := producer.SendMessage(message(c.output, record.Partition, string(record.Value)))
		check(err)
		check(producer.AddMessageToTxn(record, c.name, nil))
	}
}

func readBack(broker, topic string) {
	consumer, err := sarama.NewConsumer([]string{broker}, config())
	check(err)
	for p := range int32(partitions) {
		read, err := consumer.ConsumePartition(topic, p, sarama.OffsetOldest)
		check(err)
		for n := range records {
			if record := <-read.Messages(); string(record.Value) != strconv.Itoa(n) {
				log.Fatalf("%s in the place of %d", record.Value, n)
			}
		}
		fmt.Println("copied, once and in order", records)
		check(read.Close())
	}
	check(consumer.Close())
}
