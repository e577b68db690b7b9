package main

// The floor is the least that three replicas can cost: processes that only send, receive and write the records of a steady
// load, in the pattern of Kafka's protocol. This file connects them to the load of plain.go, and floor_node_linux.go is one process.

import (
	"bufio"
	"encoding/binary"
	"flag"
	"io"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

var batchInterval = flag.Duration("interval", 0, "the shortest time between two responses to a follower, each with at least four records (floor)")

var floorDirectory = flag.String("dir", os.TempDir(), "the directory for the logs (floor)")

const (
	floorNodes = 3
	// The size of a fetch request and of a produce response. A fetch response is a length and the records.
	floorMessageBytes = 64
)

// connectedPair returns both ends of a TCP connection on the loopback address.
func connectedPair() (net.Conn, net.Conn) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	defer listener.Close()
	near, err := net.Dial("tcp", listener.Addr().String())
	must(err)
	far, err := listener.Accept()
	must(err)
	return near, far
}

// startFloorNodes returns the connections of the -c producers and then of the -c consumers to each node. A node inherits
// their other ends, followed by the connections of its followers and those to its leaders. It exits when one closes.
func startFloorNodes() (clients [floorNodes][]net.Conn) {
	var inherited, leaders [floorNodes][]net.Conn
	for node := range floorNodes {
		for range 2 * *conns {
			near, far := connectedPair()
			clients[node], inherited[node] = append(clients[node], near), append(inherited[node], far)
		}
		for distance := 1; distance < floorNodes; distance++ {
			near, far := connectedPair()
			follower := (node + distance) % floorNodes
			leaders[follower], inherited[node] = append(leaders[follower], near), append(inherited[node], far)
		}
	}
	var ids []string
	for node := range floorNodes {
		process := exec.Command(os.Args[0], append(os.Args[1:], "-m", "floor-node")...)
		// These settings keep Go's runtime from doing any work of its own.
		process.Env = append(os.Environ(), "GOGC=off", "GODEBUG=asyncpreemptoff=1")
		process.Stderr = os.Stderr
		for _, connection := range append(inherited[node], leaders[node]...) {
			file, err := connection.(*net.TCPConn).File()
			must(err)
			must(connection.Close())
			defer file.Close()
			process.ExtraFiles = append(process.ExtraFiles, file)
		}
		must(process.Start())
		ids = append(ids, strconv.Itoa(process.Process.Pid))
	}
	*pids = strings.Join(ids, ",")
	return clients
}

// consumeFloor fetches forever, and passes the time at which each record was sent to receive.
func consumeFloor(connection net.Conn, receive func(time.Time)) {
	reader := bufio.NewReaderSize(connection, 1<<20)
	record := make([]byte, *recsz)
	for {
		var length uint32
		must(binary.Read(reader, binary.BigEndian, &length))
		for range int(length) / *recsz {
			_, err := io.ReadFull(reader, record)
			must(err)
			receive(time.Unix(0, int64(binary.BigEndian.Uint64(record[4:]))))
		}
		_, err := connection.Write(record[:floorMessageBytes])
		must(err)
	}
}

func floor() {
	clients := startFloorNodes()
	runPlainLoad(func(index int, receive func(time.Time)) func(int, time.Time) {
		for _, connections := range clients {
			go io.Copy(io.Discard, connections[index])
			go consumeFloor(connections[*conns+index], receive)
		}
		record := make([]byte, *recsz)
		return func(partition int, now time.Time) {
			binary.BigEndian.PutUint32(record, uint32(partition))
			binary.BigEndian.PutUint64(record[4:], uint64(now.UnixNano()))
			_, err := clients[partition%floorNodes][index].Write(record)
			must(err)
		}
	})
}
