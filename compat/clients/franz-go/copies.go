// Copies exactly once from one topic to another while the cluster is killed: every record of the first must be in the second
// once, for readers of committed records, though copiers die in the middle of transactions. Each line on standard input names
// a step that begins; the end of the input ends the copying.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	copiers            = 3
	transactionTimeout = 10 * time.Second
	// Beyond the timeout, until nobody waits for a transaction any more.
	stuckMax = 10 * time.Second
)

type copying struct {
	*load
	from string
	// Transactions that were committed, and copiers that died.
	committed, deaths atomic.Int64
	// The longest time in which readers of committed records waited at one place.
	stuck time.Duration
}

func runCopies(brokers []string, topic string) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	c := &copying{load: &load{ctx: ctx, brokers: brokers, topic: topic, report: newReport(false)}, from: topic + "-from"}
	for _, name := range []string{c.from, topic} {
		(&load{ctx: ctx, brokers: brokers, topic: name}).create()
	}
	producing, stopProducing := context.WithCancel(ctx)
	copying, stopCopying := context.WithCancel(ctx)
	var producer, others sync.WaitGroup
	written := 0
	producer.Go(func() { written = c.feed(producing) })
	for number := range copiers {
		others.Go(func() { c.copyOn(copying, number) })
	}
	others.Go(func() { c.watchStability(copying) })

	fmt.Println("running")
	for steps := bufio.NewScanner(os.Stdin); steps.Scan(); {
		c.report.begin(steps.Text())
	}
	stopProducing()
	producer.Wait()
	c.report.begin("")
	c.audit(written)
	stopCopying()
	others.Wait()
	fmt.Println("transactions", c.committed.Load(), "dead copiers", c.deaths.Load(), "longest wait for stability", c.stuck)
	if c.stuck > transactionTimeout+stuckMax {
		c.report.check("stability", fmt.Errorf("readers waited for %v", c.stuck))
	}
	if !c.report.print() {
		os.Exit(1)
	}
}

// feed writes what is to be copied; gives how many records that were.
func (c *copying) feed(ctx context.Context) int {
	p := c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(1<<20), kgo.RecordDeliveryTimeout(loadPatience))
	defer p.Close()
	number := 0
	for ; wait(ctx, 5*time.Millisecond); number++ {
		partition := int32(number % loadPartitions)
		record := &kgo.Record{Topic: c.from, Partition: partition, Value: fmt.Append(nil, number)}
		p.Produce(c.ctx, record, func(r *kgo.Record, err error) { c.report.acked(stream{0, partition}, int(r.Offset), r.Offset, err) })
	}
	c.report.check("flush", p.Flush(c.ctx))
	return number
}

// copyOn lets one copier live after the other under the same transactional id.
func (c *copying) copyOn(ctx context.Context, number int) {
	for ctx.Err() == nil {
		life, end := context.WithTimeout(ctx, time.Duration(2+rand.IntN(10))*time.Second)
		if err := c.copyFor(life, number); err != nil && ctx.Err() == nil {
			fmt.Println("copier", number, "starts over:", err)
		}
		end()
	}
}

func (c *copying) copyFor(ctx context.Context, number int) error {
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(c.brokers...), kgo.MetadataMinAge(100*time.Millisecond),
		kgo.TransactionalID(fmt.Sprint(c.topic, "-", number)), kgo.TransactionTimeout(transactionTimeout),
		kgo.ConsumerGroup(c.topic), kgo.ConsumeTopics(c.from), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.SessionTimeout(6*time.Second),
	)
	check(err)
	defer session.Close()
	for {
		polled, stop := context.WithTimeout(ctx, time.Second)
		fetches := session.PollRecords(polled, 200)
		stop()
		if ctx.Err() != nil && fetches.Empty() {
			return nil
		}
		if fetches.Empty() {
			continue
		}
		if err := session.Begin(); err != nil {
			return err
		}
		fetches.EachRecord(func(r *kgo.Record) {
			session.Produce(c.ctx, &kgo.Record{Topic: c.topic, Partition: r.Partition, Value: r.Value}, nil)
		})
		if rand.IntN(15) == 0 {
			// It dies with an open transaction, which its successor or the timeout aborts.
			c.deaths.Add(1)
			return nil
		}
		committed, err := session.End(c.ctx, kgo.TryCommit)
		if err != nil {
			return err
		}
		if committed {
			c.committed.Add(1)
		}
	}
}

// watchStability notes for how long readers of committed records wait at one offset while there is more.
func (c *copying) watchStability(ctx context.Context) {
	watcher := c.client()
	defer watcher.Close()
	admin := kadm.NewClient(watcher)
	type place struct {
		offset int64
		since  time.Time
	}
	places := map[int32]place{}
	for wait(ctx, 200*time.Millisecond) {
		stable, err := admin.ListCommittedOffsets(ctx, c.topic)
		ends, endsErr := admin.ListEndOffsets(ctx, c.topic)
		if errors.Join(err, endsErr, stable.Error(), ends.Error()) != nil {
			continue
		}
		stable.Each(func(s kadm.ListedOffset) {
			end, _ := ends.Lookup(c.topic, s.Partition)
			if known, isKnown := places[s.Partition]; !isKnown || known.offset != s.Offset || s.Offset >= end.Offset {
				places[s.Partition] = place{s.Offset, time.Now()}
			} else {
				c.stuck = max(c.stuck, time.Since(known.since))
			}
		})
	}
}

// audit reads committed records until all that was written is there, and then to the end.
func (c *copying) audit(written int) {
	from := map[int32]kgo.Offset{}
	for p := range int32(loadPartitions) {
		from[p] = kgo.NewOffset().AtStart()
	}
	reader := c.client(kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{c.topic: from}))
	defer reader.Close()
	seen, last := map[int]int{}, map[int32]int{}
	unordered := 0
	// Some time for what must not come.
	for quiet, deadline := 0, time.Now().Add(loadPatience); time.Now().Before(deadline) && (len(seen) < written || quiet < 3); {
		polled, stop := context.WithTimeout(c.ctx, time.Second)
		fetches := reader.PollFetches(polled)
		stop()
		quiet++
		fetches.EachRecord(func(r *kgo.Record) {
			number := 0
			_, err := fmt.Sscan(string(r.Value), &number)
			check(err)
			if number < last[r.Partition] {
				unordered++
			}
			seen[number]++
			last[r.Partition], quiet = number, 0
		})
	}
	duplicated := 0
	for _, count := range seen {
		duplicated += count - 1
	}
	lost := written - len(seen)
	fmt.Println("written", written, "lost", lost, "duplicated", duplicated, "out of order", unordered)
	if lost != 0 || duplicated+unordered > 0 || written == 0 {
		c.report.check("audit", errors.New("the copy is not the original"))
	}
}
