package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"net"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// shareConsumer is a member of a share group that works off one partition and has a connection of its own.
type shareConsumer struct {
	group, id string
	topicID   [16]byte
	conn      net.Conn
	epoch     int32
	assigned  bool
	session   int32
	buf       []byte
	// What it has been given and not acknowledged.
	held []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
}

// join sends heartbeats until the partition is assigned.
func (s *shareConsumer) join(co string) error {
	c := dial(co)
	defer c.Close()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		if err := s.beat(c); err != nil || s.assigned {
			return err
		}
	}
	return fmt.Errorf("%s was assigned nothing", s.id)
}

// beat sends one heartbeat.
func (s *shareConsumer) beat(c net.Conn) error {
	req := kmsg.NewPtrShareGroupHeartbeatRequest()
	req.SetVersion(1)
	req.GroupID, req.MemberID, req.MemberEpoch = s.group, s.id, s.epoch
	if s.epoch == 0 {
		req.SubscribedTopicNames = []string{*topic}
	}
	if _, err := c.Write(frame(req, 1)); err != nil {
		return err
	}
	buf, err := readFrame(c, s.buf)
	if err != nil {
		return err
	}
	s.buf = buf
	resp := kmsg.NewPtrShareGroupHeartbeatResponse()
	resp.SetVersion(1)
	if err := resp.ReadFrom(buf[5:]); err != nil {
		return err
	}
	switch resp.ErrorCode {
	case 0:
	case 14, 15, 16:
		return nil
	default:
		return fmt.Errorf("share group heartbeat: error %d", resp.ErrorCode)
	}
	s.epoch = resp.MemberEpoch
	s.assigned = s.assigned || resp.Assignment != nil && len(resp.Assignment.TopicPartitions) > 0
	return nil
}

// ask accepts each record that it has, one by one, and asks for up to -depth new ones; how many it accepts.
func (s *shareConsumer) ask(wait int32) (*kmsg.ShareFetchRequest, int, error) {
	req := kmsg.NewPtrShareFetchRequest()
	req.SetVersion(2)
	req.GroupID, req.MemberID, req.ShareSessionEpoch = &s.group, &s.id, s.session
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = wait, 1, 1<<20
	req.MaxRecords, req.BatchSize, req.ShareAcquireMode = int32(*depth), int32(*depth), 1
	rp := kmsg.NewShareFetchRequestTopicPartition()
	accepted := 0
	for _, r := range s.held {
		for o := r.FirstOffset; o <= r.LastOffset; o++ {
			ack := kmsg.NewShareFetchRequestTopicPartitionAcknowledgementBatch()
			ack.FirstOffset, ack.LastOffset, ack.AcknowledgeTypes = o, o, []int8{1}
			rp.AcknowledgementBatches = append(rp.AcknowledgementBatches, ack)
			accepted++
		}
	}
	rt := kmsg.NewShareFetchRequestTopic()
	rt.TopicID, rt.Partitions = s.topicID, []kmsg.ShareFetchRequestTopicPartition{rp}
	if s.session == 0 || accepted > 0 {
		req.Topics = []kmsg.ShareFetchRequestTopic{rt}
	}
	_, err := s.conn.Write(frame(req, 1))
	return req, accepted, err
}

// work accepts each record that it has, and waits for new ones; how many were accepted, and the records' bytes. The slice is
// good until the next call.
func (s *shareConsumer) work(wait int32) (int, []byte, error) {
	req, accepted, err := s.ask(wait)
	if err != nil {
		return 0, nil, err
	}
	buf, err := readFrame(s.conn, s.buf)
	if err != nil {
		return 0, nil, err
	}
	s.buf, s.held = buf, s.held[:0]
	resp := req.ResponseKind().(*kmsg.ShareFetchResponse)
	if err := resp.ReadFrom(buf[5:]); err != nil {
		return 0, nil, err
	}
	if resp.ErrorCode != 0 {
		return 0, nil, fmt.Errorf("share fetch: error %d", resp.ErrorCode)
	}
	s.session++
	var records []byte
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 || p.AcknowledgeErrorCode != 0 {
				return 0, nil, fmt.Errorf("share fetch: partition errors %d and %d", p.ErrorCode, p.AcknowledgeErrorCode)
			}
			s.held = append(s.held, p.AcquiredRecords...)
			records = p.Records
		}
	}
	return accepted, records, nil
}

// shareGroup joins -n consumers to a new group that reads the topic's only partition from its start.
func shareGroup(cl *kgo.Client, leader string) []*shareConsumer {
	group := fmt.Sprintf("kload-shares-%d", time.Now().UnixNano())
	set := kmsg.NewPtrIncrementalAlterConfigsRequest()
	r := kmsg.NewIncrementalAlterConfigsRequestResource()
	r.ResourceType, r.ResourceName = kmsg.ConfigResourceType(32), group
	earliest := "earliest"
	c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
	c.Name, c.Value = "share.auto.offset.reset", &earliest
	r.Configs = append(r.Configs, c)
	set.Resources = append(set.Resources, r)
	answer, err := set.RequestWith(context.Background(), cl)
	must(err)
	if code := answer.Resources[0].ErrorCode; code != 0 {
		must(fmt.Errorf("configuring the group: error %d", code))
	}
	id, co := topicID(cl), coordinator(cl, group)
	all := make([]*shareConsumer, *n)
	var wg sync.WaitGroup
	for i := range all {
		all[i] = &shareConsumer{group: group, id: fmt.Sprintf("consumer-%05d", i), topicID: id, conn: dial(leader)}
		wg.Add(1)
		go func(s *shareConsumer) {
			defer wg.Done()
			must(s.join(co))
		}(all[i])
	}
	wg.Wait()
	return all
}

func topicID(cl *kgo.Client) [16]byte {
	md := kmsg.NewPtrMetadataRequest()
	t := kmsg.NewMetadataRequestTopic()
	t.Topic = topic
	md.Topics = append(md.Topics, t)
	known, err := md.RequestWith(context.Background(), cl)
	must(err)
	return known.Topics[0].TopicID
}

// stampedBatch holds one record, whose value is the time now.
func stampedBatch() []byte {
	now := time.Now()
	r := kmsg.Record{Value: binary.BigEndian.AppendUint64(nil, uint64(now.UnixNano()))}
	body := r.AppendTo(nil)
	_, w := binary.Varint(body)
	r.Length = int32(len(body) - w)
	records := r.AppendTo(nil)
	b := kmsg.RecordBatch{PartitionLeaderEpoch: -1, Magic: 2, FirstTimestamp: now.UnixMilli(), MaxTimestamp: now.UnixMilli(),
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: 1, Records: records}
	b.Length = int32(49 + len(records))
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[17:], crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

func produceRaw(raw []byte) []byte {
	req := kmsg.NewPtrProduceRequest()
	req.SetVersion(9)
	req.Acks, req.TimeoutMillis = -1, 30000
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: *topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: raw}}}}
	return frame(req, 1)
}

// shares lets -n consumers of one group accept the records of one partition one by one for -d, up to -depth in a request.
// The partition is filled before.
func shares() {
	*parts = 1
	cl := client()
	pl := leaders(cl)
	warm(pl)
	fill(pl[0].addr)
	all := shareGroup(cl, pl[0].addr)
	var accepted int64
	var mu sync.Mutex
	var lats []float64
	var wg sync.WaitGroup
	c0, _ := cpu()
	t0 := time.Now()
	for _, s := range all {
		wg.Add(1)
		go func(s *shareConsumer) {
			defer wg.Done()
			var my []float64
			for time.Since(t0) < *dur {
				st := time.Now()
				count, _, err := s.work(500)
				must(err)
				atomic.AddInt64(&accepted, int64(count))
				my = append(my, float64(time.Since(st).Microseconds())/1000)
			}
			mu.Lock()
			lats = append(lats, my...)
			mu.Unlock()
		}(s)
	}
	wg.Wait()
	el := time.Since(t0).Seconds()
	c1, _ := cpu()
	sort.Float64s(lats)
	report(map[string]any{"consumers": *n, "in_request": *depth, "accepted": accepted, "rec_s": float64(accepted) / el,
		"cores": (c1 - c0) / el, "cpu_us_per_rec": (c1 - c0) * 1e6 / float64(accepted), "p50_ms": pct(lats, .5), "p99_ms": pct(lats, .99)})
}

// fill produces -filled records of ten bytes, in batches of ten.
func fill(leader string) {
	raw, count := recordBatch(200, 10)
	f := produceRaw(raw)
	c := dial(leader)
	defer c.Close()
	window := make(chan struct{}, 100)
	requests := *filled/count + 1
	done := make(chan struct{})
	go func() {
		defer close(done)
		var buf []byte
		var err error
		for i := 0; i < requests; i++ {
			buf, err = readFrame(c, buf)
			must(err)
			<-window
		}
	}()
	for i := 0; i < requests; i++ {
		window <- struct{}{}
		_, err := c.Write(f)
		must(err)
	}
	<-done
}

// sharelat produces -rate records a second for -d to the partition that -n share consumers wait at: the time from before
// a record is sent to where it is delivered.
func sharelat() {
	*parts = 1
	cl := client()
	pl := leaders(cl)
	warm(pl)
	all := shareGroup(cl, pl[0].addr)
	var mu sync.Mutex
	var lats []float64
	var wg sync.WaitGroup
	var ends int64
	for _, s := range all {
		wg.Add(1)
		go func(s *shareConsumer) {
			defer wg.Done()
			var my []float64
			for atomic.LoadInt64(&ends) == 0 {
				_, records, err := s.work(500)
				must(err)
				now := time.Now().UnixNano()
				for len(records) > 61 {
					size := 12 + int(binary.BigEndian.Uint32(records[8:]))
					// The value lies before the count of headers, at the end. Those of the first batch are no times.
					if sent := int64(binary.BigEndian.Uint64(records[size-9:])); now-sent < int64(time.Minute) && sent <= now {
						my = append(my, float64(now-sent)/1e6)
					}
					records = records[size:]
				}
			}
			mu.Lock()
			lats = append(lats, my...)
			mu.Unlock()
		}(s)
	}
	time.Sleep(500 * time.Millisecond)
	c := dial(pl[0].addr)
	c0, _ := cpu()
	t0 := time.Now()
	var buf []byte
	sent := 0
	for ; time.Since(t0) < *dur; sent++ {
		time.Sleep(time.Until(t0.Add(time.Duration(sent) * time.Second / time.Duration(*rate))))
		_, err := c.Write(produceRaw(stampedBatch()))
		must(err)
		buf, err = readFrame(c, buf)
		must(err)
	}
	el := time.Since(t0).Seconds()
	c1, _ := cpu()
	time.Sleep(500 * time.Millisecond)
	atomic.StoreInt64(&ends, 1)
	wg.Wait()
	sort.Float64s(lats)
	report(map[string]any{"consumers": *n, "sent": sent, "delivered": len(lats), "rec_s": float64(sent) / el, "cores": (c1 - c0) / el,
		"p50_ms": pct(lats, .5), "p99_ms": pct(lats, .99)})
}

// sharewait opens -n connections, has a member of one of -groups share groups wait for records on each, and tells what memory
// such a member takes beyond its connection.
func sharewait() {
	*parts = 1
	cl := client()
	pl := leaders(cl)
	warm(pl)
	cs := idleConns()
	base, id := fmt.Sprintf("kload-waiting-%d", time.Now().UnixNano()), topicID(cl)
	co := dial(coordinator(cl, base))
	all := make([]*shareConsumer, *n)
	for i := range all {
		all[i] = &shareConsumer{group: fmt.Sprintf("%s-%d", base, i%*groups), id: fmt.Sprintf("consumer-%05d", i), topicID: id, conn: cs[i]}
	}
	// Connections give back the memory of what they have received: before the first look, and before the last.
	time.Sleep(*dur)
	_, r0 := cpu()
	t0 := time.Now()
	for joined := 0; joined < *n; {
		joined = 0
		for _, s := range all {
			if !s.assigned {
				must(s.beat(co))
			}
			if s.assigned {
				joined++
			}
		}
		if time.Since(t0) > 2*time.Minute {
			must(fmt.Errorf("%d of %d consumers were assigned something", joined, *n))
		}
	}
	joined := time.Since(t0).Seconds()
	_, r1 := cpu()
	for _, s := range all {
		_, _, err := s.ask(int32(time.Minute.Milliseconds()))
		must(err)
	}
	time.Sleep(*dur)
	_, r2 := cpu()
	report(map[string]any{"consumers": *n, "groups": *groups, "joined_s": joined, "kib_per_member": (r1 - r0) * 1024 / float64(*n),
		"kib_per_consumer": (r2 - r0) * 1024 / float64(*n)})
}
