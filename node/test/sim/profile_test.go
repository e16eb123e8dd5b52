package sim

import (
	"bytes"
	"compress/gzip"
	"flag"
	"io"
	"os"
	"path/filepath"
	"runtime/pprof"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

var profileDir = flag.String("sim.profiles", "", "keep the CPU profiles of TestCrowd in this folder; try pprof -tagfocus 'node=^n1$'")

// profiler measures the CPU time of one node among all in this process: each goroutine inherits the name of its node
// as a label. The background work of the garbage collector has no label.
//
// A profile cannot start inside a bubble, whose time would stand still. So a goroutine outside does that.
type profiler struct {
	t     *testing.T
	calls chan func()
	done  chan struct{}
}

// newProfiler must be called outside a bubble.
func newProfiler(t *testing.T) *profiler {
	p := &profiler{t, make(chan func()), make(chan struct{})}
	go func() {
		for call := range p.calls {
			call()
			p.done <- struct{}{}
		}
	}()
	t.Cleanup(func() { close(p.calls) })
	return p
}

func (p *profiler) outside(call func()) {
	p.calls <- call
	<-p.done
}

// cpuOf returns the CPU time of a node while f runs, in steps of 10 ms. It is 0 if another profile is running.
func (p *profiler) cpuOf(node, name string, f func()) time.Duration {
	var profile bytes.Buffer
	var err error
	p.outside(func() { err = pprof.StartCPUProfile(&profile) })
	if f(); err != nil {
		return 0
	}
	p.outside(pprof.StopCPUProfile)
	if *profileDir != "" {
		if err := os.WriteFile(filepath.Join(*profileDir, name+".pprof"), profile.Bytes(), 0o600); err != nil {
			p.t.Error(err)
		}
	}
	var plain []byte
	unpacked, err := gzip.NewReader(&profile)
	if err == nil {
		plain, err = io.ReadAll(unpacked)
	}
	if err != nil {
		p.t.Error(err)
	}
	return labelledTime(plain, node)
}

// labelledTime adds up the samples of a CPU profile that have a label with this value.
func labelledTime(profile []byte, value string) (total time.Duration) {
	const samples, texts, sampleValues, sampleLabels, labelText = 2, 6, 2, 3, 2 // fields of pprof's profile.proto
	all := fieldsOf(profile)
	for _, encoded := range all[samples] {
		sample := fieldsOf(encoded)
		for _, label := range sample[sampleLabels] {
			if text, _ := protowire.ConsumeVarint(fieldsOf(label)[labelText][0]); string(all[texts][text]) == value {
				ns, _ := protowire.ConsumeVarint(sample[sampleValues][1])
				total += time.Duration(ns)
			}
		}
	}
	return total
}

// fieldsOf returns the encoded values of a protocol buffer, by field.
func fieldsOf(message []byte) map[protowire.Number][][]byte {
	fields := map[protowire.Number][][]byte{}
	for len(message) > 0 {
		number, kind, tagSize := protowire.ConsumeTag(message)
		_, _, size := protowire.ConsumeField(message)
		value := message[tagSize:size]
		if kind == protowire.BytesType {
			value, _ = protowire.ConsumeBytes(value)
		}
		fields[number], message = append(fields[number], value), message[size:]
	}
	return fields
}
