package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"flag"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

var isIdempotent = flag.Bool("idempotent", false, "send idempotent batches, as the Java producer and franz-go do (produce, small)")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// The positions of fields in a record batch.
const (
	crcPosition        = 17
	attributesPosition = 21
	producerIDPosition = 43
	epochPosition      = 51
	sequencePosition   = 53
)

// sequencer returns a function that gives the batch in a prebuilt frame its next sequence number, if -idempotent is set.
// The batch must equal raw at first, and have count records.
func sequencer(frame, raw []byte, count int) func() {
	if !*isIdempotent {
		return func() {}
	}
	batch := frame[bytes.Index(frame, raw):][:len(raw)]
	producer := initProducer()
	binary.BigEndian.PutUint64(batch[producerIDPosition:], uint64(producer.ProducerID))
	binary.BigEndian.PutUint16(batch[epochPosition:], uint16(producer.ProducerEpoch))
	sequence := 0
	return func() {
		binary.BigEndian.PutUint32(batch[sequencePosition:], uint32(sequence&0x7fffffff))
		binary.BigEndian.PutUint32(batch[crcPosition:], crc32.Checksum(batch[attributesPosition:], castagnoli))
		sequence += count
	}
}

// initProducer retries, because a new broker must first obtain a block of producer IDs.
func initProducer() *kmsg.InitProducerIDResponse {
	cl := client()
	defer cl.Close()
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		response, err := kmsg.NewPtrInitProducerIDRequest().RequestWith(context.Background(), cl)
		must(err)
		if response.ErrorCode == 0 {
			return response
		}
		if time.Now().After(deadline) {
			fail("InitProducerId failed with error %d", response.ErrorCode)
		}
	}
}
