package main

import (
	"context"
	"errors"
	"flag"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var fanOut = flag.Int("fanout", 0, "consumer groups of one member that each read the whole topic, instead of -c consumers without a group (steady)")

var consumeFrom = flag.String("consume", "", "the bootstrap server of the -c consumers, if they read a mirror of the topic (steady)")

const fetchWait = 500 * time.Millisecond

// startConsumers returns the consumers of a steady load, once each has its partitions.
func startConsumers(partitions int) (consumers []*kgo.Client) {
	if *fanOut > 0 {
		return startGroups()
	}
	for i := range *conns {
		assignment := map[int32]kgo.Offset{}
		for partition := i; partition < partitions; partition += *conns {
			assignment[int32(partition)] = kgo.NewOffset().AtEnd()
		}
		options := clientOptions(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{*topic: assignment}), kgo.FetchMaxWait(fetchWait))
		if *consumeFrom != "" {
			options = append(options, kgo.SeedBrokers(*consumeFrom))
		}
		consumer, err := kgo.NewClient(options...)
		must(err)
		consumers = append(consumers, consumer)
	}
	return consumers
}

// startGroups creates -fanout groups, which commit their offsets every five seconds and are deleted on exit.
func startGroups() (consumers []*kgo.Client) {
	admin := kadm.NewClient(client())
	var assigned sync.WaitGroup
	for range *fanOut {
		group := uniqueName()
		assigned.Add(1)
		markAssigned := sync.OnceFunc(assigned.Done)
		options := clientOptions(kgo.ConsumerGroup(group), kgo.ConsumeTopics(*topic), kgo.FetchMaxWait(fetchWait), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
			kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
				if len(partitions[*topic]) > 0 {
					markAssigned()
				}
			}))
		var consumer *kgo.Client
		create("group "+group, func(context.Context) (err error) {
			consumer, err = kgo.NewClient(options...)
			return err
		}, func(ctx context.Context) error {
			// A group with a member cannot be deleted.
			leaveError := consumer.LeaveGroupContext(ctx)
			if _, err := admin.DeleteGroup(ctx, group); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
				return errors.Join(leaveError, err)
			}
			return nil
		})
		consumers = append(consumers, consumer)
	}
	timeout := time.AfterFunc(time.Minute, func() { fail("the groups got no assignment within a minute; check their coordinator and ACLs") })
	assigned.Wait()
	timeout.Stop()
	return consumers
}
