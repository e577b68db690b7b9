package main

// One node of the floor: a single thread that leads a third of the partitions and follows the others. It parses, validates
// and indexes nothing, and bypasses Go's scheduler, so nearly all of its CPU time is the kernel's.

import (
	"encoding/binary"
	"os"
	"syscall"
	"time"
	"unsafe"
)

type floorPeer struct {
	fd       uintptr
	received []byte
	// The next response, which for a reader starts with space for its length.
	unsent []byte
	// Whether a reader has yet to send the fetch that follows its last response.
	isBusy bool
	// Whether a follower's next response is due, and the numbers of records that it was sent and has acknowledged.
	isDue              bool
	sent, acknowledged int
}

type floorState struct {
	producers, consumers, followers []floorPeer
	logs                            []*os.File
	// The uncommitted records, and the producer of each.
	records   []byte
	senders   []int
	committed int
	batchEnd  time.Time
	batched   int
}

// transfer reads or writes, and exits once the load has closed its connections.
func transfer(call uintptr, fd uintptr, buffer []byte) int {
	count, _, errno := syscall.RawSyscall(call, fd, uintptr(unsafe.Pointer(&buffer[0])), uintptr(len(buffer)))
	if errno != 0 || count == 0 {
		os.Exit(0)
	}
	return int(count)
}

func (peer *floorPeer) respondToFetch() bool {
	if peer.isBusy || len(peer.unsent) == 4 {
		return false
	}
	binary.BigEndian.PutUint32(peer.unsent, uint32(len(peer.unsent)-4))
	transfer(syscall.SYS_WRITE, peer.fd, peer.unsent)
	peer.unsent, peer.isBusy = peer.unsent[:4], true
	return true
}

func (node *floorState) store(records []byte) {
	for ; len(records) > 0; records = records[*recsz:] {
		transfer(syscall.SYS_WRITE, node.logs[binary.BigEndian.Uint32(records)].Fd(), records[:*recsz])
	}
}

func (node *floorState) produce(producer int, records []byte) {
	node.store(records)
	node.records = append(node.records, records...)
	for range len(records) / *recsz {
		node.senders = append(node.senders, producer)
	}
	node.batched += len(records) / *recsz
	isDue := *batchInterval == 0 || node.batched >= 4 && time.Now().After(node.batchEnd)
	for index := range node.followers {
		follower := &node.followers[index]
		follower.unsent = append(follower.unsent, records...)
		follower.isDue = follower.isDue || isDue
	}
	if isDue {
		node.batchEnd, node.batched = time.Now().Add(*batchInterval), 0
	}
}

// respond commits the records that both followers have, and sends all responses that are ready.
func (node *floorState) respond(isIdle bool) {
	count := min(node.followers[0].acknowledged, node.followers[1].acknowledged) - node.committed
	for index, sender := range node.senders[:count] {
		record := node.records[index**recsz:][:*recsz]
		consumer := &node.consumers[int(binary.BigEndian.Uint32(record))%*conns]
		consumer.unsent = append(consumer.unsent, record...)
		node.producers[sender].unsent = append(node.producers[sender].unsent, record[:floorMessageBytes]...)
	}
	node.committed += count
	node.records = append(node.records[:0], node.records[count**recsz:]...)
	node.senders = append(node.senders[:0], node.senders[count:]...)
	for index := range node.followers {
		if follower := &node.followers[index]; (follower.isDue || isIdle) && follower.respondToFetch() {
			follower.sent, follower.isDue = node.committed+len(node.senders), false
		}
	}
	for index := range *conns {
		node.consumers[index].respondToFetch()
		if producer := &node.producers[index]; len(producer.unsent) > 4 {
			transfer(syscall.SYS_WRITE, producer.fd, producer.unsent)
			producer.unsent = producer.unsent[:4]
		}
	}
}

func (node *floorState) receive(index int, peer *floorPeer) {
	data := peer.received
	data = data[:len(data)+transfer(syscall.SYS_READ, peer.fd, data[len(data):cap(data)])]
	used := len(data)
	switch {
	case index < *conns:
		used -= used % *recsz
		node.produce(index, data[:used])
	case index < 2**conns+len(node.followers):
		peer.isBusy, peer.acknowledged = false, peer.sent
	case used >= 4 && used == 4+int(binary.BigEndian.Uint32(data)):
		node.store(data[4:])
		transfer(syscall.SYS_WRITE, peer.fd, data[:floorMessageBytes])
	default:
		used = 0
	}
	peer.received = append(data[:0], data[used:]...)
}

func floorNode() {
	epoll, err := syscall.EpollCreate1(0)
	must(err)
	peers := make([]floorPeer, 2**conns+2*(floorNodes-1))
	for index := range peers {
		fd := 3 + index
		peers[index] = floorPeer{fd: uintptr(fd), received: make([]byte, 0, 64<<20), unsent: make([]byte, 4)}
		must(syscall.SetNonblock(fd, false))
		must(syscall.EpollCtl(epoll, syscall.EPOLL_CTL_ADD, fd, &syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(index)}))
	}
	node := floorState{producers: peers[:*conns], consumers: peers[*conns:][:*conns], followers: peers[2**conns:][:floorNodes-1]}
	for range *parts {
		log, err := os.CreateTemp(*floorDirectory, "floor")
		must(err)
		must(os.Remove(log.Name()))
		node.logs = append(node.logs, log)
	}
	events := make([]syscall.EpollEvent, len(peers))
	for {
		const idleMs = 100
		count, _, errno := syscall.RawSyscall6(syscall.SYS_EPOLL_PWAIT, uintptr(epoll), uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), idleMs, 0, 0)
		if errno != 0 {
			continue
		}
		for _, event := range events[:count] {
			node.receive(int(event.Fd), &peers[event.Fd])
		}
		node.respond(count == 0)
	}
}
