package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type controlledMember struct {
	number string
	client *kgo.Client
	// owned has the member's partitions as its keys.
	owned sync.Map
}

// runMembers runs group members with default settings. src/coordination/rebalances/members.rs describes the input and the output.
func runMembers(brokers []string, topic string) {
	members := map[string]*controlledMember{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		switch words[0] {
		case "join":
			member := &controlledMember{number: words[1]}
			options := []kgo.Opt{
				kgo.SeedBrokers(brokers...), kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.ServerSideBalancer(),
				kgo.OnPartitionsAssigned(member.callback("assigned")),
				kgo.OnPartitionsRevoked(member.callback("revoked")),
				kgo.OnPartitionsLost(member.callback("lost")),
			}
			if len(words) > 2 {
				timeout, err := time.ParseDuration(words[2] + "ms")
				check(err)
				options = append(options, kgo.RequestTimeoutOverhead(timeout))
			}
			member.client = client(options...)
			members[words[1]] = member
		case "commit":
			go members[words[1]].commit(topic)
		case "leave":
			go members[words[1]].close()
		}
	}
}

func (m *controlledMember) callback(event string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
		for _, partitions := range topics {
			for _, partition := range partitions {
				if event == "assigned" {
					m.owned.Store(partition, true)
				} else {
					m.owned.Delete(partition)
				}
				fmt.Println(event, m.number, partition)
			}
		}
	}
}

func (m *controlledMember) commit(topic string) {
	var positions []*kgo.Record
	for partition := range m.owned.Range {
		positions = append(positions, &kgo.Record{Topic: topic, Partition: partition.(int32), Offset: -1, LeaderEpoch: -1})
	}
	check(m.client.CommitRecords(context.Background(), positions...))
	fmt.Println("committed", m.number)
}

func (m *controlledMember) close() {
	m.client.Close()
	fmt.Println("closed", m.number)
}
