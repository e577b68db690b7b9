package main

import (
	"flag"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

var perThread = flag.Bool("threads", false, "report the busiest thread's share of its process's CPU time (produce, steady, txn)")

// cpuTime is the user and system time of a process or thread, in clock ticks.
type cpuTime struct {
	name  string
	ticks float64
}

type processSample struct {
	total   cpuTime
	threads map[string]cpuTime
}

func readCPUTime(path string) (cpuTime, error) {
	contents, err := os.ReadFile(path)
	if err != nil {
		return cpuTime{}, err
	}
	stat := string(contents)
	nameEnd := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[nameEnd+1:])
	user, _ := strconv.ParseFloat(fields[11], 64)
	system, _ := strconv.ParseFloat(fields[12], 64)
	return cpuTime{stat[strings.IndexByte(stat, '(')+1 : nameEnd], user + system}, nil
}

// sampleThreads returns the CPU time of every -pid process and of its threads, or nil without -threads.
func sampleThreads() (samples []processSample) {
	if !*perThread {
		return nil
	}
	for _, pid := range strings.Split(*pids, ",") {
		paths, err := filepath.Glob("/proc/" + pid + "/task/*/stat")
		must(err)
		if len(paths) == 0 {
			fail("-threads needs running processes in -pid, but %q is not one", pid)
		}
		threads := map[string]cpuTime{}
		for _, path := range paths {
			// A thread can exit after it was listed.
			if thread, err := readCPUTime(path); err == nil {
				threads[path] = thread
			}
		}
		total, err := readCPUTime("/proc/" + pid + "/stat")
		must(err)
		samples = append(samples, processSample{total, threads})
	}
	return samples
}

// withBusiestThread adds the thread that took the highest share of its own process's CPU time between two samples.
func withBusiestThread(before, after []processSample, figures map[string]any) map[string]any {
	highest := 0.0
	for i, process := range after {
		total := process.total.ticks - before[i].total.ticks
		for path, thread := range process.threads {
			percent := 100 * (thread.ticks - before[i].threads[path].ticks) / total
			if total > 0 && percent > highest {
				highest = percent
				maps.Copy(figures, map[string]any{"busiest_thread": thread.name, "busiest_thread_percent": percent, "threads": len(process.threads)})
			}
		}
	}
	return figures
}
