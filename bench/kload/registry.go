package main

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"math/rand"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

var (
	registryAddress = flag.String("registry", "127.0.0.1:8081", "the address of the schema registry (lookups)")
	schemaID        = flag.Uint("schema", 0, "the schema ID with which every value starts (produce, small)")
)

// lookups requests random schemas with IDs from 1 to -n. Each connection has one request in flight.
func lookups() {
	var requests atomic.Int64
	var running sync.WaitGroup
	cpuBefore, _ := cpu()
	start := time.Now()
	for range *conns {
		connection, err := net.Dial("tcp", *registryAddress)
		must(err)
		running.Add(1)
		go func() {
			defer running.Done()
			defer connection.Close()
			for reader := bufio.NewReader(connection); isRunning(start); requests.Add(1) {
				lookUpSchema(connection, reader, 1+rand.Intn(*n))
			}
		}()
	}
	running.Wait()
	cpuAfter, _ := cpu()
	count := float64(requests.Load())
	report(map[string]any{"req_s": count / time.Since(start).Seconds(), "cpu_us_per_req": (cpuAfter - cpuBefore) * 1e6 / count})
}

// lookUpSchema bypasses http.Client, which would take CPU time from the server.
func lookUpSchema(connection net.Conn, reader *bufio.Reader, id int) {
	_, err := fmt.Fprintf(connection, "GET /schemas/ids/%d HTTP/1.1\r\nHost: %s\r\n\r\n", id, *registryAddress)
	must(err)
	response, err := http.ReadResponse(reader, nil)
	must(err)
	if response.StatusCode != http.StatusOK {
		fail("the lookup of schema %d failed: %s", id, response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	must(err)
}
