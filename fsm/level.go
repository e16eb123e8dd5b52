package fsm

import (
	"errors"
	"fmt"
	"math"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The cluster level decides which commands and fields the log may contain: those that every member
// can apply. It is part of the state. LevelRaise raises it, and nothing lowers it. See "Adding a
// command" in doc.go.
const (
	// Level1 covers commands 1 to 19, which every release knows, and LevelRaise.
	Level1 uint32 = 1
	// Level2 is the level of release 2257499.
	Level2 uint32 = 2
	// Level3 adds everything that is new since then.
	Level3 uint32 = 3

	// MaxLevel is the highest level that this build can apply. Start the next level right after a
	// release, not before: a release must not claim a level whose commands it does not know.
	MaxLevel = Level3
)

// unknownLevel is what RequiredLevel returns for a command that this build does not know.
const unknownLevel = math.MaxUint32

// errNewer means that a log entry, a state or a snapshot needs a newer release.
var errNewer = errors.New("a newer release wrote it: run that release on this node, or a later one")

// checkLevel returns errNewer if this build cannot apply a level.
func checkLevel(level uint32) error {
	if level > MaxLevel {
		return fmt.Errorf("the cluster is at level %d, and this build can apply level %d at most: %w",
			level, MaxLevel, errNewer)
	}
	return nil
}

// Level returns the cluster level. It never falls, so a command that it allows stays allowed.
func (s *State) Level() uint32 {
	if e := s.excerpt.Load(); e != nil {
		return e.level
	}
	return s.level.Load()
}

// Level returns the level at the current log entry, which is lower than an excerpt's while the log catches up.
func (a *applier) Level() uint32 { return a.level.Load() }

// CheckLevel returns ErrUpgradeNeeded for a command that needs a higher cluster level.
func (s *State) CheckLevel(c *Command) error {
	if RequiredLevel(c) > s.Level() {
		return ErrUpgradeNeeded
	}
	return nil
}

// LevelRaiseEntry returns the log entry that raises the cluster level. Every member must be able to
// apply that level.
func LevelRaiseEntry(level uint32) []byte {
	data, err := EncodeEntry(&Entry{Commands: []*Command{{Kind: &Command_LevelRaise{&LevelRaise{Level: level}}}}})
	if err != nil {
		panic(err) // cannot happen: the entry has a few bytes
	}
	return data
}

func (a *applier) levelRaise(c *LevelRaise) (*Outcome, error) {
	if err := checkLevel(c.Level); err != nil {
		return nil, err
	}
	a.level.Store(max(a.level.Load(), c.Level))
	if a.Level() >= Level3 {
		a.index.ready.SeparateOwners()
	}
	return &Outcome{}, nil
}

// RequiredLevel returns the lowest cluster level at which the log may contain a command. If this
// build does not know the command or one of its fields, RequiredLevel returns a level that this
// build cannot apply.
func RequiredLevel(c *Command) uint32 {
	m := c.ProtoReflect()
	if c.Kind == nil || len(m.GetUnknown()) > 0 || len(c.Actor.ProtoReflect().GetUnknown()) > 0 {
		return unknownLevel
	}
	fields := commandFields()
	kind := m.WhichOneof(fields[0].desc.ContainingOneof())
	f := &fields[kind.Index()]
	return max(f.level, requiredLevel(m.Get(kind).Message(), f.fields))
}

func requiredLevel(m protoreflect.Message, fields []field) uint32 {
	if len(m.GetUnknown()) > 0 {
		return unknownLevel
	}
	level := Level1
	for i := range fields {
		f := &fields[i]
		if !m.Has(f.desc) {
			continue
		}
		level = max(level, f.level)
		switch v := m.Get(f.desc); {
		case f.desc.Message() == nil:
		case f.desc.IsList():
			for i := range v.List().Len() {
				level = max(level, requiredLevel(v.List().Get(i).Message(), f.fields))
			}
		default:
			level = max(level, requiredLevel(v.Message(), f.fields))
		}
	}
	return level
}

// field is a field that RequiredLevel must look at: it needs more than Level1, or it contains messages,
// which may have such fields.
type field struct {
	desc   protoreflect.FieldDescriptor
	level  uint32
	fields []field // of the messages in it
}

// commandFields returns the fields of Command.
var commandFields = sync.OnceValue(func() []field { return fieldsOf((*Command)(nil).ProtoReflect().Descriptor()) })

func fieldsOf(m protoreflect.MessageDescriptor) []field {
	var fields []field
	for i := range m.Fields().Len() {
		f := field{desc: m.Fields().Get(i), level: fieldLevel(m.Fields().Get(i))}
		if f.desc.Message() != nil {
			f.fields = fieldsOf(f.desc.Message())
		}
		if f.level > Level1 || f.desc.Message() != nil {
			fields = append(fields, f)
		}
	}
	return fields
}

func fieldLevel(f protoreflect.FieldDescriptor) uint32 {
	if f.ContainingOneof() != nil { // only Command has one
		return commands[f.Number()].level
	}
	return max(Level1, proto.GetExtension(f.Options(), E_Level).(uint32))
}
