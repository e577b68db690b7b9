package main

import (
	"os"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// listing requests the metadata of all topics -rate times per second. It decodes only one response, before the measurement,
// because decoding would take CPU time from the server and from the other clients.
func listing() {
	request := kmsg.NewPtrMetadataRequest()
	request.SetVersion(12)
	connection := dial(*addr)
	partitions := 0
	for _, listed := range exchange(connection, request).(*kmsg.MetadataResponse).Topics {
		partitions += len(listed.Partitions)
	}
	var buffer []byte
	var latencies []float64
	start := time.Now()
	for due := start; isRunning(start); time.Sleep(time.Until(due)) {
		sent := time.Now()
		_, err := connection.Write(frame(request, 1))
		must(err)
		buffer, err = readFrame(connection, buffer)
		must(err)
		latencies = append(latencies, time.Since(sent).Seconds()*1000)
		due = due.Add(time.Second / time.Duration(*rate))
	}
	sort.Float64s(latencies)
	report(map[string]any{"partitions": partitions, "partitions_s": float64(partitions*len(latencies)) / time.Since(start).Seconds(), "p50_ms": pct(latencies, .5)})
}

// isRunning returns true until the -until file exists or, without that option, until -d has passed.
func isRunning(start time.Time) bool {
	if *until == "" {
		return time.Since(start) < *dur
	}
	_, err := os.Stat(*until)
	return err != nil
}
