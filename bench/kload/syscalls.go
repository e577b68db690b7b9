package main

import (
	"bytes"
	"flag"
	"os/exec"
	"strconv"
	"strings"
)

var countsSyscalls = flag.Bool("syscalls", false, "count the servers' system calls with perf, which costs CPU time itself (steady, floor)")

// startSyscallCount counts the system calls of the -pid processes. The returned function stops counting, and returns the number.
func startSyscallCount() func() float64 {
	if !*countsSyscalls {
		return func() float64 { return 0 }
	}
	var output bytes.Buffer
	perf := exec.Command("perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", *pids, "--", "cat")
	perf.Stderr = &output
	input, err := perf.StdinPipe()
	must(err)
	must(perf.Start())
	return func() float64 {
		must(input.Close())
		waitErr := perf.Wait()
		for line := range strings.Lines(output.String()) {
			field, _, _ := strings.Cut(line, ",")
			if count, err := strconv.ParseFloat(field, 64); err == nil {
				return count
			}
		}
		fail("perf cannot count system calls, which usually needs root (%v): %s", waitErr, output.String())
		return 0
	}
}

// withSyscalls adds the system calls per record to figures, if they were counted.
func withSyscalls(count float64, records int, figures map[string]any) map[string]any {
	if *countsSyscalls {
		figures["syscalls_per_record"] = count / float64(records)
	}
	return figures
}
