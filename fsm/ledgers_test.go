package fsm

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func ledgerAppend(name string, id, after uint64, entry string) *Command {
	return &Command{Kind: &Command_LedgerAppend{LedgerAppend: &LedgerAppend{Name: name, Id: id, After: after, Entry: entry}}}
}

func ledgerRemove(owner, name string, id uint64) *Command {
	return &Command{Kind: &Command_LedgerRemove{LedgerRemove: &LedgerRemove{Owner: owner, Name: name, Id: id}}}
}

// The model's ledgers stay below all limits.
type modelLedger struct {
	id   uint64
	text string
}

func (m *model) ledgerAppend(c *LedgerAppend) Code {
	key := [2]string{m.sub, c.Name}
	l := m.ledgers[key]
	switch {
	case c.Name == "" || strings.Contains(c.Entry, "\n"):
		return Code_INVALID
	case c.Id != 0 && c.Id != l.id || int(c.After) > len(l.text):
		return Code_NOT_FOUND
	case l.id == 0:
		l.id = m.index
	}
	if !slices.Contains(strings.Split(l.text[c.After:], "\n"), c.Entry) {
		l.text += c.Entry + "\n"
	}
	m.ledgers[key] = l
	return Code_OK
}

func (m *model) ledgerRemove(c *LedgerRemove) Code {
	key := [2]string{c.Owner, c.Name}
	if l, ok := m.ledgers[key]; !ok || l.id != c.Id {
		return Code_NOT_FOUND
	}
	delete(m.ledgers, key)
	return Code_OK
}

func drawLedgerCommand(rt *rapid.T, m *model) *Command {
	owner := rapid.SampledFrom([]string{"", "ann"}).Draw(rt, "owner")
	name := rapid.SampledFrom([]string{"a", "a", "a", "b", ""}).Draw(rt, "ledger")
	l := m.ledgers[[2]string{owner, name}]
	id := rapid.SampledFrom([]uint64{l.id, l.id, 0, 1}).Draw(rt, "id")
	if rapid.IntRange(0, 5).Draw(rt, "remove") == 5 {
		return ledgerRemove(owner, name, id)
	}
	entry := rapid.SampledFrom([]string{"x", "xy", "y", strings.Repeat("z", 20_000), "x\ny"}).Draw(rt, "entry")
	return ledgerAppend(name, id, uint64(rapid.SampledFrom([]int{0, len(l.text)}).Draw(rt, "after")), entry)
}

func (c *comparison) ledgers(s *State, want *model) {
	c.t.Helper()
	if got := s.AllLedgers(); len(got) != len(want.ledgers) {
		c.t.Fatalf("the ledgers are %v, want %d", got, len(want.ledgers))
	}
	for key, l := range want.ledgers {
		got, entries, err := s.ReadLedger(key[0], key[1], 0)
		if text := strings.Join(entries, "\n") + "\n"; err != nil || got.GetId() != l.id || text != l.text {
			c.t.Fatalf("the ledger %q is %v with %.80q, %v; want %d with %.80q", key, got, text, err, l.id, l.text)
		}
	}
}

// TestLedgerPositions reads entries of many lengths from every position, in the memtable and in a restored store.
func TestLedgerPositions(t *testing.T) {
	m := runMachine(t)
	m.ok(levelRaise(Level5))
	var entries []string
	ends := []uint64{0}
	for i, size := range []int{16<<10 - 2, 0, 16<<10 - 3, 16 << 10, 5, MaxLedgerEntry - 1, 200_000, 200_000, 200_000, 200_000, 1} {
		entries = append(entries, fmt.Sprintf("%x", i)+strings.Repeat("e", size))
		m.ok(ledgerAppend("a", 0, ends[i], entries[i]))
		m.ok(ledgerAppend("a", 0, ends[i], entries[i]))
		ends = append(ends, ends[i]+uint64(len(entries[i]))+1)
	}
	restored := runMachine(t)
	if err := restored.Restore(strings.NewReader(string(snapshotBytes(t, m.State)))); err != nil {
		t.Fatal(err)
	}
	for _, s := range []*State{m.State, restored.State} {
		for i, after := range ends {
			fit := len(slices.DeleteFunc(slices.Clone(ends), func(end uint64) bool { return end > after+LedgerWindow })) - 1
			if _, got, err := s.ReadLedger("", "a", after); err != nil || !slices.Equal(got, entries[i:fit]) {
				t.Errorf("after %d, got %d entries and %v, want %d", after, len(got), err, fit-i)
			}
			if _, _, err := s.ReadLedger("", "a", after+1); !errors.Is(err, ErrBadCursor) {
				t.Errorf("after %d, got %v, want ErrBadCursor", after+1, err)
			}
		}
	}
	m.gives(Code_CONFLICT, ledgerAppend("a", 0, 0, "far behind"))
	m.gives(Code_INVALID, ledgerAppend("b", 0, 0, strings.Repeat("e", MaxLedgerEntry+1)))
}

func TestLedgerLimits(t *testing.T) {
	m := runMachine(t)
	m.ok(levelRaise(Level5))
	for i := range MaxLedgers {
		m.ok(ledgerAppend(fmt.Sprint(i), 0, 0, "e"))
	}
	m.gives(Code_QUEUE_FULL, ledgerAppend("more", 0, 0, "e"))
	other := ledgerAppend("more", 0, 0, "e")
	other.Actor = &Actor{User: "ann"}
	m.ok(other)

	full := m.AllLedgers()[0]
	full.Size = MaxLedgerBytes - 2*MaxLedgers // writing that much would take too long
	m.ok(ledgerAppend("1", 0, 0, "f"))
	m.gives(Code_QUEUE_FULL, ledgerAppend("1", 0, 0, "g"))
	m.ok(ledgerAppend("1", 0, 0, "f"))
	m.ok(ledgerRemove("", full.Name, full.Id))
	m.ok(ledgerAppend("1", 0, 0, "g"))
}
