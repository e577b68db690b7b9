package main

import (
	"context"
	"encoding/binary"
	"flag"
	"math/rand"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var isKeyless = flag.Bool("keyless", false, "send records without keys, so that a producer fills one batch at a time (steady)")

// steady runs the workload of the OpenMessaging Benchmark: -c producers (linger 1 ms, acks=all, random keys) send a total of
// -rate records per second to -p partitions, and -c consumers read them. Latency is measured from the time at which a record
// was due, so that a stalled producer does not hide the stall. The first three seconds are not measured.
func steady() {
	pl := leaders(client())
	ctx, cancel := context.WithCancel(context.Background())
	var mu sync.Mutex
	var publish, endToEnd []float64
	var counted, scheduled, got, errs atomic.Int64
	since := func(v []byte) (float64, bool) {
		due := int64(binary.BigEndian.Uint64(v))
		from := counted.Load()
		return float64(time.Now().UnixNano()-due) / 1e6, from != 0 && due >= from
	}

	var readers sync.WaitGroup
	for _, cons := range startConsumers(len(pl)) {
		readers.Add(1)
		go func() {
			defer readers.Done()
			var own []float64
			for ctx.Err() == nil {
				cons.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
					if ms, counts := since(r.Value); counts {
						own = append(own, ms)
						got.Add(1)
					}
				})
			}
			mu.Lock()
			endToEnd = append(endToEnd, own...)
			mu.Unlock()
		}()
	}
	time.Sleep(2 * time.Second)

	start := time.Now()
	from := start.Add(3 * time.Second)
	end := from.Add(*dur)
	counted.Store(from.UnixNano())
	var writers sync.WaitGroup
	for i := 0; i < *conns; i++ {
		prod := client(kgo.DefaultProduceTopic(*topic), kgo.ProducerLinger(time.Millisecond), kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil)), kgo.MaxBufferedRecords(200_000))
		writers.Add(1)
		go func() {
			defer writers.Done()
			var own []float64
			acked := func(r *kgo.Record, err error) {
				if err != nil {
					errs.Add(1)
				} else if ms, counts := since(r.Value); counts {
					own = append(own, ms)
				}
			}
			gap := time.Duration(*conns) * time.Second / time.Duration(*rate)
			limit := end.Add(20 * time.Second)
			for due := start; due.Before(end); due = due.Add(gap) {
				if time.Now().After(limit) {
					// The remaining records were due, but could not be sent.
					errs.Add(int64(end.Sub(due)/gap) + 1)
					break
				}
				if wait := time.Until(due); wait > 500*time.Microsecond {
					time.Sleep(wait)
				}
				v := make([]byte, *recsz)
				binary.BigEndian.PutUint64(v, uint64(min(due.UnixNano(), time.Now().UnixNano())))
				if int64(binary.BigEndian.Uint64(v)) >= from.UnixNano() {
					scheduled.Add(1)
				}
				record := &kgo.Record{Value: v}
				if !*isKeyless {
					record.Key = binary.BigEndian.AppendUint32(nil, rand.Uint32())
				}
				prod.Produce(ctx, record, acked)
			}
			flush, stop := context.WithTimeout(ctx, 30*time.Second)
			if prod.Flush(flush) != nil {
				errs.Add(1)
			}
			stop()
			mu.Lock()
			publish = append(publish, own...)
			mu.Unlock()
		}()
	}
	time.Sleep(time.Until(from))
	threadsBefore := sampleThreads()
	stopCount := startSyscallCount()
	c0, _ := cpu()
	writers.Wait()
	took := time.Since(from).Seconds()
	c1, _ := cpu()
	syscalls := stopCount()
	threadsAfter := sampleThreads()
	expected := int(scheduled.Load()) * max(*fanOut, 1)
	for wait := 0; got.Load() < int64(expected) && wait < 200; wait++ {
		time.Sleep(50 * time.Millisecond)
	}
	cancel()
	readers.Wait()
	sort.Float64s(publish)
	sort.Float64s(endToEnd)
	report(withBusiestThread(threadsBefore, threadsAfter, withSyscalls(syscalls, len(publish), map[string]any{"acked": len(publish), "expected": expected, "got": len(endToEnd), "errs": errs.Load(), "rec_s": float64(len(publish)) / took, "cores": (c1 - c0) / took,
		"publish_p50_ms": pct(publish, .5), "publish_p99_ms": pct(publish, .99),
		"p50_ms": pct(endToEnd, .5), "p99_ms": pct(endToEnd, .99), "p999_ms": pct(endToEnd, .999)})))
}
