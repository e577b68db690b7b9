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
// A method that fails calls Fatal on the test that it is given, so subtests can share a cluster.
type Cluster struct {
	// Brokers has the address of each node, in the order of their IDs.
	Brokers []string
	// SchemaRegistryURLs has the registry's URL on each node. It is empty if the registry is off.
	SchemaRegistryURLs []string

	process   *exec.Cmd
	stderr    bytes.Buffer
	mutex     sync.Mutex
	requests  *json.Encoder
	responses *json.Decoder
}

type request struct {
	Command string `json:"command"`
	Node    *int   `json:"node,omitempty"`
	Lines   int    `json:"lines,omitempty"`
}

type response struct {
	BootstrapServers  string
	SchemaRegistryURL string
	Log               string
	Error             string
}

// Start returns a new cluster that is ready for clients. The cluster is removed when the test ends, or when the test
// process dies. If the test has failed, it logs the end of the nodes' output.
func Start(tb testing.TB, options ...Option) *Cluster {
	tb.Helper()
	cluster, err := New(options...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		defer cluster.Close()
		if !tb.Failed() {
			return
		}
		if received, err := cluster.exchange(request{Command: "log", Lines: 40}); err == nil {
			tb.Log("The end of Klamm's log:\n" + received.Log)
		}
	})
	return cluster
}

// New is like Start, for a cluster that the tests of a package share. Call it in TestMain, and defer Close.
func New(options ...Option) (*Cluster, error) {
	arguments := []string{"dev", "--fixture"}
	for _, option := range options {
		arguments = append(arguments, option.arguments...)
	}
	cluster := &Cluster{process: exec.Command(cmp.Or(os.Getenv("KLAMM_BIN"), "klamm"), arguments...)}
	if err := cluster.spawn(); err != nil {
		return nil, fmt.Errorf("cannot run klamm: %w. %s", err, installationAdvice())
	}
	ready, err := cluster.receive()
	if err != nil {
		return nil, err
	}
	isComma := func(character rune) bool { return character == ',' }
	cluster.Brokers = strings.FieldsFunc(ready.BootstrapServers, isComma)
	cluster.SchemaRegistryURLs = strings.FieldsFunc(ready.SchemaRegistryURL, isComma)
	return cluster, nil
}

// Close removes the cluster and its data.
func (c *Cluster) Close() {
	// Both calls fail if the process has already exited.
	_ = c.process.Process.Signal(syscall.SIGTERM)
	_ = c.process.Wait()
}

// Kill ends a node as a crash would.
func (c *Cluster) Kill(tb testing.TB, node int) {
	tb.Helper()
	c.send(tb, request{Command: "kill", Node: &node})
}

// Stop shuts a node down cleanly.
func (c *Cluster) Stop(tb testing.TB, node int) {
	tb.Helper()
	c.send(tb, request{Command: "stop", Node: &node})
}

// Restart starts a killed or stopped node, and waits until its replicas are in sync.
func (c *Cluster) Restart(tb testing.TB, node int) {
	tb.Helper()
	c.send(tb, request{Command: "start", Node: &node})
}

// Log returns the output of all nodes.
func (c *Cluster) Log(tb testing.TB) string {
	tb.Helper()
	return c.send(tb, request{Command: "log"}).Log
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

func (c *Cluster) send(tb testing.TB, message request) response {
	tb.Helper()
	received, err := c.exchange(message)
	if err != nil {
		tb.Fatal(err)
	}
	return received
}

func (c *Cluster) exchange(message request) (response, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	// A write fails only if the process has exited, which receive reports with the cause.
	_ = c.requests.Encode(message)
	return c.receive()
}

func (c *Cluster) receive() (response, error) {
	var received response
	if err := c.responses.Decode(&received); err != nil {
		c.Close()
		return received, fmt.Errorf("klamm has exited (%v): %s", c.process.ProcessState, cmp.Or(c.stderr.String(), "the cluster is closed"))
	}
	if received.Error != "" {
		return received, fmt.Errorf("klamm: %s", received.Error)
	}
	return received, nil
}

func installationAdvice() string {
	if runtime.GOOS == "linux" && (runtime.GOARCH == "amd64" || runtime.GOARCH == "arm64") {
		return "Put the binary from Klamm's archive on the PATH, or set KLAMM_BIN to its path."
	}
	return "Klamm has no binary for " + runtime.GOOS + "/" + runtime.GOARCH +
		". Run Klamm's container image with Testcontainers, or build klamm and set KLAMM_BIN to its path."
}
