// Package transcript keeps the output of a submitted program: both streams in their order, over all of its attempts.
//
// A transcript is a list of records, each a Kind, a length in four bytes, and the text. They are grouped in segments,
// which become files of the task. Only the first and the last segments stay. A position counts bytes, and has the
// attempt in its high bits. So positions grow even if a lost node has printed more than it has saved.
package transcript

import (
	"context"
	"encoding/binary"
	"io"
	"iter"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Kind says what a record is.
type Kind byte

// The kinds of records.
const (
	Stdout     Kind = 'o'
	Stderr     Kind = 'e'
	Superseded Kind = 's' // standard output of an attempt whose work a later one repeats
	Notice     Kind = 'n' // a sentence of the node
	Restart    Kind = 'r' // the same, at the start of a later attempt
	Checkpoint Kind = 'c' // the program will not repeat the output before this; it has no text
)

const (
	// HeadSize and TailSize are how many bytes stay of the beginning and of the end.
	HeadSize, TailSize = 8 << 20, 24 << 20
	// MediaType is that of the file of a segment.
	MediaType = "application/vnd.pytasks.output"

	segmentSize  = 1 << 20
	maxSegments  = 100 // each attempt begins a new one
	headerSize   = 5
	attemptShift = 46
	namePrefix   = "output-"
)

// Segment is some whole records.
type Segment struct {
	Start int64 // the position of the first
	Data  []byte
}

// End returns the position after the last record.
func (s Segment) End() int64 { return s.Start + int64(len(s.Data)) }

// Name returns the name of its file.
func (s Segment) Name() string { return namePrefix + strconv.FormatInt(s.Start, 10) }

// StartOf returns the Start of the segment in a file with a name.
func StartOf(name string) int64 {
	start, _ := strconv.ParseInt(strings.TrimPrefix(name, namePrefix), 10, 64)
	return start
}

// From returns the records from a position on.
func (s Segment) From(at int64) Segment {
	skip := min(max(0, at-s.Start), int64(len(s.Data)))
	return Segment{s.Start + skip, s.Data[skip:]}
}

// LeftOutAfter returns how many bytes of the segment's attempt are missing between a position and the segment.
func (s Segment) LeftOutAfter(at int64) int64 {
	return max(0, s.Start-max(at, s.Start>>attemptShift<<attemptShift))
}

// Records yields the kinds and the texts. It stops at one that is cut off.
func (s Segment) Records() iter.Seq2[Kind, []byte] {
	return func(yield func(Kind, []byte) bool) {
		for rest := s.Data; len(rest) >= headerSize; {
			end := headerSize + int64(binary.BigEndian.Uint32(rest[1:]))
			if end > int64(len(rest)) || !yield(Kind(rest[0]), rest[headerSize:end]) {
				return
			}
			rest = rest[end:]
		}
	}
}

// Transcript is that of a running attempt. It is safe for concurrent use. Call Begin before Add.
type Transcript struct {
	mu       sync.Mutex
	segments []Segment
	changed  chan struct{} // closed at the next change; nil if nobody waits for it
	hasEnded bool
}

// Begin starts an attempt, from 1. It takes over the segments that earlier ones have saved, and marks their standard
// output from the position repeatedFrom on as Superseded.
func (t *Transcript) Begin(attempt int, earlier []Segment, repeatedFrom int64) {
	for _, s := range earlier {
		rest := s.From(repeatedFrom).Data
		for kind, text := range s.From(repeatedFrom).Records() {
			if kind == Stdout {
				rest[0] = byte(Superseded)
			}
			rest = rest[headerSize+len(text):]
		}
	}
	t.change(func() {
		t.segments = earlier
		t.addSegment(int64(attempt-1) << attemptShift)
	})
}

// Add appends a record.
func (t *Transcript) Add(kind Kind, text []byte) {
	t.change(func() {
		if last := t.segments[len(t.segments)-1]; len(last.Data) >= segmentSize {
			t.addSegment(last.End())
			t.segments[len(t.segments)-1].Data = make([]byte, 0, segmentSize+segmentSize/8)
		}
		data := &t.segments[len(t.segments)-1].Data
		*data = append(binary.BigEndian.AppendUint32(append(*data, byte(kind)), uint32(len(text))), text...)
	})
}

// addSegment also drops those in the middle that are too many. mu is held.
func (t *Transcript) addSegment(start int64) {
	head, tail := 0, len(t.segments)
	for size := 0; head < min(tail, maxSegments/2) && size < HeadSize; head++ {
		size += len(t.segments[head].Data)
	}
	for size := 0; tail > max(head, len(t.segments)-maxSegments/2) && size < TailSize; tail-- {
		size += len(t.segments[tail-1].Data)
	}
	t.segments = append(slices.Delete(t.segments, head, tail), Segment{Start: start})
}

// End tells readers that the attempt prints nothing more.
func (t *Transcript) End() { t.change(func() { t.hasEnded = true }) }

func (t *Transcript) change(do func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if do(); t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

// Segments returns what the transcript has now. The last one may be empty.
func (t *Transcript) Segments() []Segment {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.segments)
}

// Read returns the next records at or after a position, and the position after them. If there are none, it waits until
// ctx or the attempt ends.
func (t *Transcript) Read(ctx context.Context, at int64) (records []byte, next int64, hasEnded bool) {
	for {
		t.mu.Lock()
		if t.changed == nil {
			t.changed = make(chan struct{})
		}
		segments, changed, hasEnded := slices.Clone(t.segments), t.changed, t.hasEnded
		t.mu.Unlock()
		for _, s := range segments {
			if s = s.From(at); len(s.Data) > 0 {
				return s.Data, s.End(), false
			}
		}
		if hasEnded || ctx.Err() != nil {
			return nil, at, hasEnded
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// ReadSegment reads the file of a segment.
func ReadSegment(start int64, file io.ReadCloser) (Segment, error) {
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, 4*segmentSize))
	return Segment{start, data}, err
}

var noGPU = regexp.MustCompile(`(?i)no CUDA GPUs|no CUDA-capable device|no NVIDIA driver|cudaErrorNoDevice|` +
	`CUDA_ERROR_NO_DEVICE|cuda\.is_available\(\) is False|/dev/nvidia|cudaGetDeviceCount|` +
	`CUDA driver initialization failed|cudaErrorInsufficientDriver|initialize backend 'cuda'`)

// LacksGPU reports whether a program's output has what CUDA and the libraries that use it say if they find no GPU.
func LacksGPU(text string) bool { return noGPU.MatchString(text) }
