package transcript

import (
	"bytes"
	"fmt"
	"testing"
)

// readAll returns the records from a position on, and how many bytes are missing among them.
func readAll(t *testing.T, from *Transcript, at int64) (text []byte, leftOut int64) {
	for from.End(); ; {
		records, next, hasEnded := from.Read(t.Context(), at)
		if hasEnded {
			return text, leftOut
		}
		s := Segment{next - int64(len(records)), records}
		for kind, part := range s.Records() {
			text = fmt.Appendf(text, "%c:%s ", kind, part)
		}
		leftOut, at = leftOut+s.LeftOutAfter(at), next
	}
}

func TestRestart(t *testing.T) {
	var first, second Transcript
	first.Begin(1, nil, 0)
	first.Add(Stdout, []byte("kept"))
	checkpoint := first.Segments()[0].End()
	first.Add(Stdout, []byte("again"))
	first.Add(Stderr, []byte("warning"))
	saved := first.Segments()
	first.Add(Stdout, []byte("not saved"))
	second.Begin(2, saved, checkpoint)
	second.Add(Stdout, []byte("again"))
	for at, want := range map[int64]string{0: "o:kept s:again e:warning o:again ", first.Segments()[0].End(): "o:again "} {
		if got, leftOut := readAll(t, &second, at); string(got) != want || leftOut != 0 {
			t.Errorf("from %d: got %q without %d bytes, want %q", at, got, leftOut, want)
		}
	}
}

func TestBeginningAndEndStay(t *testing.T) {
	const count, size = 2000, 32 << 10
	var long Transcript
	long.Begin(1, nil, 0)
	for i := range count {
		long.Add(Stdout, fmt.Appendf(nil, "%-*d", size, i))
	}
	text, leftOut := readAll(t, &long, 0)
	kept := bytes.Fields(text)
	if string(kept[0]) != "o:0" || string(kept[len(kept)-1]) != "o:1999" || len(text) > HeadSize+TailSize+2*segmentSize {
		t.Errorf("got %d bytes from %s to %s, want the limit, from the first to the last", len(text), kept[0], kept[len(kept)-1])
	}
	if want := int64(count-len(kept)) * (size + headerSize); leftOut != want {
		t.Errorf("got %d bytes left out, want %d", leftOut, want)
	}
}

func TestManyAttempts(t *testing.T) {
	var last Transcript
	for attempt := range 500 {
		last.Begin(attempt+1, last.Segments(), 0)
		last.Add(Stderr, []byte("line"))
	}
	if got := len(last.Segments()); got > maxSegments+1 {
		t.Errorf("got %d files, want at most %d", got, maxSegments+1)
	}
}
