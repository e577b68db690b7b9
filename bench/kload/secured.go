package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"net"
	"os"
	"sort"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var trusted = flag.String("tls", "", "the server speaks TLS 1.3, and its certificate is in this file")

// encryption is nil if the server speaks no TLS. Sessions are never resumed: each connection greets in full.
var encryption = sync.OnceValue(func() *tls.Config {
	if *trusted == "" {
		return configuredTLS()
	}
	pem, err := os.ReadFile(*trusted)
	must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13, DynamicRecordSizingDisabled: true}
})

// secure has a connection speak TLS, if the server does.
func secure(c net.Conn, address string) net.Conn {
	config := encryption()
	if config == nil {
		return c
	}
	host, _, err := net.SplitHostPort(address)
	must(err)
	config = config.Clone()
	config.ServerName = host
	s := tls.Client(c, config)
	must(s.Handshake())
	return s
}

func secureClient() (opts []kgo.Opt) {
	if config := encryption(); config != nil {
		opts = append(opts, kgo.DialTLSConfig(config))
	}
	if mechanism() != nil {
		opts = append(opts, kgo.SASL(mechanism()))
	}
	return opts
}

// handshakes opens -rate connections a second, at most -c at a time; each asks ApiVersions once and closes.
func handshakes() {
	r := kmsg.NewPtrApiVersionsRequest()
	r.SetVersion(0)
	f := frame(r, 1)
	slots := make(chan struct{}, *conns)
	var wg sync.WaitGroup
	var mu sync.Mutex
	var lats []float64
	c0, _ := cpu()
	t0 := time.Now()
	gap := time.Second / time.Duration(*rate)
	for next := t0; isRunning(t0); next = next.Add(gap) {
		time.Sleep(time.Until(next))
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			st := time.Now()
			c := dial(*addr)
			c.Write(f)
			_, err := readFrame(c, nil)
			must(err)
			c.Close()
			mu.Lock()
			lats = append(lats, float64(time.Since(st).Microseconds())/1000)
			mu.Unlock()
		})
	}
	wg.Wait()
	el := time.Since(t0).Seconds()
	c1, _ := cpu()
	sort.Float64s(lats)
	report(map[string]any{"conns_s": float64(len(lats)) / el, "cpu_us_per_conn": (c1 - c0) * 1e6 / float64(len(lats)), "p50_ms": pct(lats, .5), "p99_ms": pct(lats, .99)})
}
