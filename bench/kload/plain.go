package main

// The plain load sends one record per request over raw connections, without a linger or a client library. It runs against
// both a cluster and the floor, so that their latencies differ only by the work of the servers.

import (
	"bufio"
	"encoding/binary"
	"hash/crc32"
	"io"
	"math/rand"
	"net"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A plainClient connects one of the -c producers and the consumer with the same index. The consumer passes the time at which
// each record was sent to receive. The result sends one record.
type plainClient func(index int, receive func(sent time.Time)) (send func(partition int, now time.Time))

// runPlainLoad sends -rate records per second to random partitions. The first second is not measured.
func runPlainLoad(connect plainClient) {
	var mu sync.Mutex
	var latencies []float64
	start := time.Now()
	from := start.Add(time.Second)
	receive := func(sent time.Time) {
		mu.Lock()
		defer mu.Unlock()
		if sent.After(from) {
			latencies = append(latencies, time.Since(sent).Seconds()*1000)
		}
	}
	var expected atomic.Int64
	var producers sync.WaitGroup
	for index := range *conns {
		send := connect(index, receive)
		producers.Go(func() {
			gap := time.Duration(*conns) * time.Second / time.Duration(*rate)
			for due := start; due.Before(from.Add(*dur)); due = due.Add(gap) {
				time.Sleep(time.Until(due))
				partition, now := rand.Intn(*parts), time.Now().Round(0)
				if now.After(from) {
					expected.Add(1)
				}
				send(partition, now)
			}
		})
	}
	time.Sleep(time.Until(from))
	stopCount := startSyscallCount()
	before, _ := cpu()
	producers.Wait()
	after, _ := cpu()
	syscalls := stopCount()
	time.Sleep(300 * time.Millisecond)
	mu.Lock()
	sort.Float64s(latencies)
	report(withSyscalls(syscalls, len(latencies), map[string]any{"expected": expected.Load(), "got": len(latencies), "errs": 0,
		"cores": (after - before) / dur.Seconds(), "p50_ms": pct(latencies, .5), "p99_ms": pct(latencies, .99)}))
}

// plainCluster runs the plain load against a cluster. A rejected record is not received, so "got" is then below "expected".
func plainCluster() {
	places := leaders(client())
	warm(places)
	runPlainLoad(func(index int, receive func(time.Time)) func(int, time.Time) {
		producers := map[string]net.Conn{}
		consumed := map[string][]int32{}
		for _, place := range places {
			if producers[place.addr] == nil {
				producers[place.addr] = dial(place.addr)
				go io.Copy(io.Discard, producers[place.addr])
			}
			if int(place.part)%*conns == index {
				consumed[place.addr] = append(consumed[place.addr], place.part)
			}
		}
		for address, partitions := range consumed {
			go consumePlain(dial(address), partitions, receive)
		}
		request := newPlainRequest()
		return func(partition int, now time.Time) {
			_, err := producers[places[partition].addr].Write(request.encode(partition, now))
			must(err)
		}
	})
}

// A plainRequest is a Produce request with one record, whose value ends with the time at which it is sent.
type plainRequest struct {
	frame      []byte
	batchBytes int
}

// The time is followed by the record's count of headers, which takes one byte.
const sentTimeFromEnd = 9

func newPlainRequest() plainRequest {
	batch, _ := recordBatch(1, *recsz)
	request := kmsg.NewPtrProduceRequest()
	// In this version, the frame ends with the partition, the batch's length and the batch.
	request.SetVersion(8)
	request.Acks, request.TimeoutMillis = int16(*acks), 30000
	request.Topics = []kmsg.ProduceRequestTopic{{Topic: *topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch}}}}
	return plainRequest{frame(request, 1), len(batch)}
}

func (request plainRequest) encode(partition int, now time.Time) []byte {
	start := len(request.frame) - request.batchBytes
	batch := request.frame[start:]
	binary.BigEndian.PutUint32(request.frame[start-8:], uint32(partition))
	binary.BigEndian.PutUint64(batch[len(batch)-sentTimeFromEnd:], uint64(now.UnixNano()))
	binary.BigEndian.PutUint32(batch[17:], crc32.Checksum(batch[21:], crc32.MakeTable(crc32.Castagnoli)))
	return request.frame
}

// consumePlain fetches forever from the log ends of the partitions.
func consumePlain(connection net.Conn, partitions []int32, receive func(time.Time)) {
	request := kmsg.NewPtrFetchRequest()
	request.SetVersion(11)
	request.MaxWaitMillis, request.MinBytes = 0, 1
	request.Topics = []kmsg.FetchRequestTopic{{Topic: *topic}}
	positions := map[int32]*kmsg.FetchRequestTopicPartition{}
	request.Topics[0].Partitions = make([]kmsg.FetchRequestTopicPartition, len(partitions))
	for index, partition := range partitions {
		position := &request.Topics[0].Partitions[index]
		position.Default()
		position.Partition, position.PartitionMaxBytes = partition, 1<<20
		positions[partition] = position
	}
	for _, fetched := range exchange(connection, request).(*kmsg.FetchResponse).Topics[0].Partitions {
		positions[fetched.Partition].FetchOffset = fetched.HighWatermark
	}
	request.MaxWaitMillis = 500
	reader := bufio.NewReaderSize(connection, 1<<20)
	var buffer []byte
	for {
		_, err := connection.Write(frame(request, 1))
		must(err)
		buffer, err = readFrame(reader, buffer)
		must(err)
		response := request.ResponseKind().(*kmsg.FetchResponse)
		must(response.ReadFrom(buffer[4:]))
		for _, fetched := range response.Topics[0].Partitions {
			for batches := fetched.RecordBatches; len(batches) > 12; {
				length := int(binary.BigEndian.Uint32(batches[8:])) + 12
				if length > len(batches) {
					break
				}
				receive(time.Unix(0, int64(binary.BigEndian.Uint64(batches[length-sentTimeFromEnd:]))))
				positions[fetched.Partition].FetchOffset = int64(binary.BigEndian.Uint64(batches)) + 1
				batches = batches[length:]
			}
		}
	}
}
