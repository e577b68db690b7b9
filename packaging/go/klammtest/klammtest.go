// Package klammtest starts a Kafka-compatible Klamm cluster for a test, without Docker.
//
// It runs the binary that the variable KLAMM_BIN names, or else klamm from the PATH.
package klammtest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// An Option configures a cluster.
type Option struct{ arguments []string }

// Nodes sets the number of nodes. The default is 1, and 3 nodes survive the loss of one.
func Nodes(count int) Option {
	return Option{[]string{fmt.Sprint("--nodes=", count)}}
}

// Topics creates topics. Each is a name, or a name and a partition count such as "orders:3".
func Topics(topics ...string) Option {
	var option Option
	for _, topic := range topics {
		option.arguments = append(option.arguments, "--topic="+topic)
	}
	return option
}

// Setting sets a broker property on all nodes.
func Setting(key, value string) Option {
	return Option{[]string{"--override=" + key + "=" + value}}
}

// A Cluster is a set of nodes with the broker IDs 1, 2, and so on. Its addresses stay the same when a node restarts.
//
// A method that fails calls Fatal on the test that started the cluster.
type Cluster struct {
	// Brokers has the address of each node, in the order of their IDs.
	Brokers []string
	// SchemaRegistryURLs has the registry's URL on each node. It is empty if the registry is off.
	SchemaRegistryURLs []string

	tb        testing.TB
	process   *exec.Cmd
	stderr    bytes.Buffer
	mutex     sync.Mutex
	requests  *json.Encoder
	responses *json.Decoder
}

type request struct {
	Command string `json:"command"`
	Node    *int   `json:"node,omitempty"`
}

type response struct {
	BootstrapServers  string
	SchemaRegistryURL string
	Log               string
	Error             string
}

// Start returns a new cluster that is ready for clients. The cluster is removed when the test ends, or when the test
// process dies.
func Start(tb testing.TB, options ...Option) *Cluster {
	tb.Helper()
	arguments := []string{"dev", "--fixture"}
	for _, option := range options {
		arguments = append(arguments, option.arguments...)
	}
	cluster := &Cluster{tb: tb, process: exec.Command(cmp.Or(os.Getenv("KLAMM_BIN"), "klamm"), arguments...)}
	if err := cluster.spawn(); err != nil {
		tb.Fatalf("cannot run klamm: %v. %s", err, installationAdvice())
	}
	tb.Cleanup(cluster.close)
	ready := cluster.receive()
	isComma := func(character rune) bool { return character == ',' }
	cluster.Brokers = strings.FieldsFunc(ready.BootstrapServers, isComma)
	cluster.SchemaRegistryURLs = strings.FieldsFunc(ready.SchemaRegistryURL, isComma)
	return cluster
}

// Kill ends a node as a crash would.
func (c *Cluster) Kill(node int) {
	c.tb.Helper()
	c.send(request{"kill", &node})
}

// Stop shuts a node down cleanly.
func (c *Cluster) Stop(node int) {
	c.tb.Helper()
	c.send(request{"stop", &node})
}

// Restart starts a killed or stopped node, and waits until its replicas are in sync.
func (c *Cluster) Restart(node int) {
	c.tb.Helper()
	c.send(request{"start", &node})
}

// Log returns the output of all nodes.
func (c *Cluster) Log() string {
	c.tb.Helper()
	return c.send(request{Command: "log"}).Log
}

func (c *Cluster) spawn() error {
	input, err := c.process.StdinPipe()
	if err != nil {
		return err
	}
	output, err := c.process.StdoutPipe()
	if err != nil {
		return err
	}
	c.requests = json.NewEncoder(input)
	c.responses = json.NewDecoder(output)
	c.process.Stderr = &c.stderr
	return c.process.Start()
}

func (c *Cluster) send(message request) response {
	c.tb.Helper()
	c.mutex.Lock()
	defer c.mutex.Unlock()
	// A write fails only if the process has exited, which receive reports with the cause.
	_ = c.requests.Encode(message)
	return c.receive()
}

func (c *Cluster) receive() response {
	c.tb.Helper()
	var received response
	if err := c.responses.Decode(&received); err != nil {
		c.close()
		c.tb.Fatalf("klamm has exited (%v): %s", c.process.ProcessState, cmp.Or(c.stderr.String(), err.Error()))
	}
	if received.Error != "" {
		c.tb.Fatal("klamm: " + received.Error)
	}
	return received
}

func (c *Cluster) close() {
	// Both calls fail if the process has already exited.
	_ = c.process.Process.Signal(syscall.SIGTERM)
	_ = c.process.Wait()
}

func installationAdvice() string {
	if runtime.GOOS == "linux" && (runtime.GOARCH == "amd64" || runtime.GOARCH == "arm64") {
		return "Put the binary from Klamm's archive on the PATH, or set KLAMM_BIN to its path."
	}
	return "Klamm has no binary for " + runtime.GOOS + "/" + runtime.GOARCH +
		". Run Klamm's container image with Testcontainers, or build klamm and set KLAMM_BIN to its path."
}
