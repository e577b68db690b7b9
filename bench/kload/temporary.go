package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

var temporary = flag.Bool("temporary", false, "create a topic with a random name instead of -t, and delete it on exit (produce, small, fetch, e2e, steady)")

const (
	// temporaryTimeout leaves time for the deletions before the harness kills this process.
	temporaryTimeout = 6 * time.Minute
	adminTimeout     = 30 * time.Second
)

// resource is a topic or group that this process created.
type resource struct {
	name   string
	remove func(context.Context) error
}

var created struct {
	sync.Mutex
	resources []resource
}

// uniqueName returns a name with 128 random bits, so that it cannot be that of an existing topic or group.
func uniqueName() string {
	return "klamm-bench-" + rand.Text()
}

// create runs add and, if that succeeds, schedules remove for the exit. A concurrent exit waits for the result.
func create(name string, add, remove func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), adminTimeout)
	defer cancel()
	created.Lock()
	err := add(ctx)
	if err == nil {
		created.resources = append(created.resources, resource{name, remove})
	}
	created.Unlock()
	if err != nil {
		fail("cannot create %s on %s: %w", name, *addr, err)
	}
}

// exit reports the error, if any, and deletes the created resources. The lock is never released, so that goroutines that
// fail because of the deletion block here.
func exit(err error) {
	created.Lock()
	code := 0
	if err != nil {
		fmt.Fprintln(os.Stderr, "kload:", err)
		code = 1
	}
	ctx, cancel := context.WithTimeout(context.Background(), adminTimeout)
	for _, resource := range slices.Backward(created.resources) {
		if err := resource.remove(ctx); err != nil {
			fmt.Fprintf(os.Stderr, "kload: cannot delete %s, so delete it manually: %v\n", resource.name, err)
			code = 1
		}
	}
	cancel()
	os.Exit(code)
}

// useTemporaryTopic creates the run's topic. It rejects the modes that would leave other state in the cluster.
func useTemporaryTopic() {
	if modes := []string{"produce", "small", "fetch", "e2e", "steady"}; !slices.Contains(modes, *mode) {
		fail("-temporary supports only the modes %v", modes)
	}
	// Ctrl-C also stops the harness, which closes the output pipes.
	signal.Ignore(syscall.SIGPIPE)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	go func() { fail("stopped by a signal: %v", <-signals) }()
	time.AfterFunc(temporaryTimeout, func() { fail("the run took longer than %v", temporaryTimeout) })

	name := uniqueName()
	*topic, *keep = name, true
	admin := kadm.NewClient(client())
	create("topic "+name, func(ctx context.Context) error {
		response, err := admin.CreateTopic(ctx, int32(*parts), int16(*rf), nil, name)
		if err != nil && response.ErrMessage != "" {
			return fmt.Errorf("%w (%s)", err, response.ErrMessage)
		}
		return err
	}, func(ctx context.Context) error {
		_, err := admin.DeleteTopic(ctx, name)
		return err
	})
}
