// Tests the package klammtest with a real client. This is a separate module, so that klammtest has no dependency.
package shop

import (
	"context"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"klamm/klammtest"
)

func connect(t testing.TB, cluster *klammtest.Cluster, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(cluster.Brokers...))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

func withDeadline(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func produce(t testing.TB, cluster *klammtest.Cluster, value string) {
	client := connect(t, cluster, kgo.DefaultProduceTopic("orders"))
	if err := client.ProduceSync(withDeadline(t), kgo.StringRecord(value)).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

// expectRecords reads as a member of a new group.
func expectRecords(t testing.TB, cluster *klammtest.Cluster, expected ...string) {
	client := connect(t, cluster, kgo.ConsumerGroup("shop"), kgo.ConsumeTopics("orders"))
	var values []string
	for len(values) < len(expected) {
		fetches := client.PollFetches(withDeadline(t))
		if err := fetches.Err(); err != nil {
			t.Fatal(err)
		}
		fetches.EachRecord(func(record *kgo.Record) { values = append(values, string(record.Value)) })
	}
	if !slices.Equal(values, expected) {
		t.Fatalf("consumed %q, expected %q", values, expected)
	}
}

// BenchmarkFirstRecord measures the time from the fixture's start to the first record that a group consumes.
func BenchmarkFirstRecord(b *testing.B) {
	var durations []time.Duration
	for b.Loop() {
		start := time.Now()
		cluster := klammtest.Start(b, klammtest.Topics("orders"))
		produce(b, cluster, "first")
		expectRecords(b, cluster, "first")
		durations = append(durations, time.Since(start).Round(time.Millisecond))
	}
	slices.Sort(durations)
	b.Logf("first record: median %v, from %v to %v", durations[len(durations)/2], durations[0], slices.Max(durations))
}

func TestTwentyClustersAreIndependent(t *testing.T) {
	var started, finished sync.WaitGroup
	var addresses sync.Map
	started.Add(20)
	for index := range 20 {
		// Unlike t.Parallel, goroutines are not limited to the number of cores.
		finished.Go(func() {
			t.Run("cluster", func(t *testing.T) {
				markStarted := sync.OnceFunc(started.Done)
				defer markStarted()
				cluster := klammtest.Start(t, klammtest.Topics("orders"))
				markStarted()
				started.Wait()
				for _, address := range slices.Concat(cluster.Brokers, cluster.SchemaRegistryURLs) {
					if _, isShared := addresses.LoadOrStore(strings.TrimPrefix(address, "http://"), true); isShared {
						t.Errorf("two clusters have %s", address)
					}
				}
				produce(t, cluster, fmt.Sprint(index))
				expectRecords(t, cluster, fmt.Sprint(index))
			})
		})
	}
	finished.Wait()
}

func TestRecordsSurviveTheLossOfEachNode(t *testing.T) {
	cluster := klammtest.Start(t, klammtest.Nodes(3), klammtest.Topics("orders"))
	for index, end := range []func(testing.TB, int){cluster.Kill, cluster.Stop, cluster.Kill} {
		end(t, index+1)
		if _, err := http.Get(cluster.SchemaRegistryURLs[index]); err == nil {
			t.Fatalf("node %d is still running", index+1)
		}
		produce(t, cluster, fmt.Sprint(index+1))
		cluster.Restart(t, index+1)
	}
	expectRecords(t, cluster, "1", "2", "3")
}

func TestSettingsApplyAndTheRegistryResponds(t *testing.T) {
	cluster := klammtest.Start(t, klammtest.Setting("broker.rack", "a=b c"))
	if log := cluster.Log(t); !strings.Contains(log, "broker.rack=a=b c") {
		t.Error(log)
	}
	body := strings.NewReader(`{"schema": "\"int\""}`)
	response, err := http.Post(cluster.SchemaRegistryURLs[0]+"/subjects/orders-value/versions", "application/json", body)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Error(response.Status)
	}
}

func TestParallelSubtestsShareACluster(t *testing.T) {
	cluster, err := klammtest.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)
	for range 2 {
		t.Run("log", func(t *testing.T) {
			t.Parallel()
			if log := cluster.Log(t); !strings.Contains(log, "Starting Klamm") {
				t.Error(log)
			}
		})
	}
}

// failureRecorder stores the message of a fatal failure instead of failing the test.
type failureRecorder struct {
	testing.TB
	message string
}

func (r *failureRecorder) Fatal(arguments ...any) {
	r.message = fmt.Sprint(arguments...)
	runtime.Goexit()
}

func TestAFailureNamesItsCause(t *testing.T) {
	check := func(expected string, action func(testing.TB)) {
		recorder := &failureRecorder{TB: t}
		var finished sync.WaitGroup
		finished.Go(func() { action(recorder) })
		finished.Wait()
		if !strings.Contains(recorder.message, expected) {
			t.Errorf("%q lacks %q", recorder.message, expected)
		}
	}
	check("Invalid value many", func(tb testing.TB) { klammtest.Start(tb, klammtest.Setting("num.partitions", "many")) })
	check("node 0 does not exist", func(tb testing.TB) { klammtest.Start(tb).Kill(tb, 0) })
	t.Setenv("KLAMM_BIN", "/missing")
	check("set KLAMM_BIN", func(tb testing.TB) { klammtest.Start(tb) })
}
