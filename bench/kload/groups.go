package main

import (
	"context"
	"fmt"
	"math/rand"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

// The defaults of Apache Kafka and its Java client.
const (
	sessionTimeoutMs          = 45_000
	rebalanceTimeoutMs        = 300_000
	retryBackoff              = 100 * time.Millisecond
	assignmentInterval        = time.Second
	classicHeartbeatInterval  = 3 * time.Second
	consumerHeartbeatInterval = 5 * time.Second
)

const (
	balanceTimeout = 3 * time.Minute
	// Kafka's controller limits the records of one request.
	partitionsPerRequest = 5000
	// A server creates the directories of new partitions after it has reported their leaders.
	creationTimePerPartition = 2 * time.Millisecond
)

// members measures how long -n members that start together need until each has its share of -p partitions. It then
// replaces -rounds members, and measures each leave and each join.
func members() {
	name, address := prepareGroup()
	group := newConsumerGroup(name)
	connections := connectMembers(address)
	join := func(number int) { group.join(number, connections[number%len(connections)], 0) }
	_, startMiB := cpu()
	start := time.Now()
	for number := range *n {
		join(number)
	}
	awaitBalance(group.isBalanced)
	balanced := time.Since(start)
	_, balancedMiB := cpu()

	// Each change happens at a random point in the members' heartbeat intervals.
	measure := func(change func(int), number int) float64 {
		time.Sleep(assignmentInterval + time.Duration(rand.Int63n(int64(consumerHeartbeatInterval))))
		start := time.Now()
		change(number)
		awaitBalance(group.isBalanced)
		return time.Since(start).Seconds()
	}
	var leaves, joins []float64
	for round := range *rounds {
		leaves = append(leaves, measure(group.leave, round))
		joins = append(joins, measure(join, *n+round))
	}
	slices.Sort(leaves)
	slices.Sort(joins)
	time.Sleep(min(*dur, consumerHeartbeatInterval))
	figures := measureHeartbeats([]*consumerGroup{group})
	figures["balanced_s"] = balanced.Seconds()
	figures["kib_per_member"] = (balancedMiB - startMiB) * 1024 / float64(*n)
	figures["leave_s"], figures["leave_max_s"] = pct(leaves, .5), pct(leaves, 1)
	figures["join_s"], figures["join_max_s"] = pct(joins, .5), pct(joins, 1)
	report(figures)
}

// beats measures the heartbeats of -n members in -groups groups. A server that cannot balance the groups is measured too.
func beats() {
	name, address := prepareGroup()
	all := make([]*consumerGroup, *groups)
	for i := range all {
		all[i] = newConsumerGroup(fmt.Sprintf("%s-%d", name, i))
	}
	connections := connectMembers(address)
	_, startMiB := cpu()
	for number := range *n {
		all[number%len(all)].join(number, connections[number%len(connections)], *dur*time.Duration(number)/time.Duration(*n))
	}
	balancedGroups := 0
	pollUntil(func() bool {
		balancedGroups = 0
		for _, group := range all {
			if group.isBalanced() {
				balancedGroups++
			}
		}
		return balancedGroups == len(all)
	})
	// Members whose partitions did not change still have to receive the last epoch.
	time.Sleep(min(*dur, consumerHeartbeatInterval))
	_, balancedMiB := cpu()
	figures := measureHeartbeats(all)
	figures["unbalanced_groups"] = len(all) - balancedGroups
	figures["kib_per_member"] = (balancedMiB - startMiB) * 1024 / float64(*n)
	report(figures)
}

func rollingConsumerGroup() {
	name, address := prepareGroup()
	group := newConsumerGroup(name)
	connections := connectMembers(address)
	join := func(number int) { group.join(number, connections[number%len(connections)], 0) }
	measureRollingRestart(join, group.leave, group.isBalanced)
}

func rollingClassicGroup() {
	name, address := prepareGroup()
	group := &classicGroup{name: name, address: address, members: map[int]*classicMember{}}
	measureRollingRestart(group.join, group.leave, group.isBalanced)
}

// measureRollingRestart replaces all -n members of a balanced group within -d, and waits until it is balanced again.
func measureRollingRestart(join, leave func(number int), isBalanced func() bool) {
	for number := range *n {
		join(number)
	}
	awaitBalance(isBalanced)
	startCPU, _ := cpu()
	start := time.Now()
	for number := range *n {
		time.Sleep(time.Until(start.Add(*dur * time.Duration(number) / time.Duration(*n))))
		leave(number)
		join(*n + number)
	}
	lastRestart := time.Now()
	awaitBalance(isBalanced)
	endCPU, _ := cpu()
	report(map[string]any{"members": *n, "cpu_s": endCPU - startCPU, "balanced_s": time.Since(lastRestart).Seconds()})
}

// measureHeartbeats observes the groups for -d.
func measureHeartbeats(all []*consumerGroup) map[string]any {
	fenced := 0
	collect := func() (latencies []float64) {
		for _, group := range all {
			groupLatencies, groupFenced := group.takeStatistics()
			latencies = append(latencies, groupLatencies...)
			fenced += groupFenced
		}
		return latencies
	}
	collect()
	startCPU, _ := cpu()
	start := time.Now()
	time.Sleep(*dur)
	endCPU, _ := cpu()
	seconds := time.Since(start).Seconds()
	latencies := collect()
	slices.Sort(latencies)
	return map[string]any{
		"members": *n, "groups": len(all), "partitions": *parts, "fenced": fenced,
		"hb_s": float64(len(latencies)) / seconds, "hb_p50_ms": pct(latencies, .5), "hb_p99_ms": pct(latencies, .99),
		"cores": (endCPU - startCPU) / seconds, "cpu_us_per_hb": (endCPU - startCPU) * 1e6 / float64(max(len(latencies), 1)),
	}
}

// prepareGroup creates the topic, and returns a new group ID and the address of its coordinator.
func prepareGroup() (name, address string) {
	cl := client()
	defer cl.Close()
	partitions := *parts
	*parts = min(partitions, partitionsPerRequest)
	leaders(cl)
	for *parts < partitions {
		*parts = min(partitions, *parts+partitionsPerRequest)
		responses, err := kadm.NewClient(cl).UpdatePartitions(context.Background(), *parts, *topic)
		must(err)
		must(responses.Error())
	}
	time.Sleep(creationTimePerPartition * time.Duration(partitions))
	name = fmt.Sprintf("kload-%d", time.Now().UnixNano())
	return name, coordinator(cl, name)
}

func awaitBalance(isBalanced func() bool) {
	if !pollUntil(isBalanced) {
		fail("the group is not balanced after %v", balanceTimeout)
	}
}

func pollUntil(condition func() bool) bool {
	for start := time.Now(); time.Since(start) < balanceTimeout; time.Sleep(2 * time.Millisecond) {
		if condition() {
			return true
		}
	}
	return false
}
