package fsm

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"pytasks/fsm/internal/record"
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
	data, err := EncodeEntry(&Entry{Commands: []*Command{{Kind: &Command_LevelRaise{LevelRaise: &LevelRaise{Level: level}}}}})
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
	if a.Level() >= Level6 {
		a.runs.KeepPromises(a.promises.set)
	}
	return &Outcome{}, nil
}

// RequiredLevel returns the lowest cluster level at which the log may contain a command. If this
// build does not know the command or one of its fields, RequiredLevel returns a level that this
// build cannot apply.
func RequiredLevel(c *Command) uint32 {
	if c.Kind == nil || len(c.ProtoReflect().GetUnknown()) > 0 {
		return unknownLevel
	}
	number := record.NumberOf(c)
	return max(record.Kinds[number].Level, commandLayouts()[number].level(reflect.ValueOf(c.Kind).Elem().Field(0)),
		actorLayout().level(reflect.ValueOf(c.Actor)))
}

// actorLayout returns the layout of Command.Actor.
var actorLayout = sync.OnceValue(func() *layout { return layoutOf(reflect.TypeFor[Actor]()) })

// layout says where RequiredLevel must look in the Go struct of a message. The leader checks every command, and
// protoreflect takes several times as long.
type layout struct {
	unknown int // the index of unknownFields
	fields  []field
}

// field is a field that needs more than Level1, or contains messages, which may have such fields.
type field struct {
	index int
	level uint32
	inner *layout // of the messages in it; nil if it has none
}

// level returns the level that a pointer to a message needs.
func (l *layout) level(pointer reflect.Value) uint32 {
	m, level := pointer.Elem(), Level1
	if !m.IsValid() {
		return level
	}
	if m.Field(l.unknown).Len() > 0 {
		return unknownLevel
	}
	for _, f := range l.fields {
		v := m.Field(f.index)
		isList := v.Kind() == reflect.Slice
		if isList && v.Len() == 0 || v.IsZero() {
			continue
		}
		switch level = max(level, f.level); {
		case f.inner == nil:
		case isList:
			for i := range v.Len() {
				level = max(level, f.inner.level(v.Index(i)))
			}
		default:
			level = max(level, f.inner.level(v))
		}
	}
	return level
}

// commandLayouts returns the layout of each command, by its number.
var commandLayouts = sync.OnceValue(func() []*layout {
	layouts := make([]*layout, len(record.Kinds))
	for kind, number := range record.CommandNumbers() {
		layouts[number] = layoutOf(kind.Elem().Field(0).Type)
	}
	return layouts
})

// layoutOf returns the layout of the messages in a pointer or a slice.
func layoutOf(t reflect.Type) *layout {
	for t.Kind() != reflect.Struct {
		t = t.Elem()
	}
	unknown, _ := t.FieldByName("unknownFields")
	l := &layout{unknown: unknown.Index[0]}
	declared := reflect.New(t).Interface().(proto.Message).ProtoReflect().Descriptor().Fields()
	for i := range t.NumField() {
		name, _, _ := strings.Cut(t.Field(i).Tag.Get("json"), ",")
		desc := declared.ByName(protoreflect.Name(name))
		if desc == nil {
			continue
		}
		f := field{index: i, level: fieldLevel(desc)}
		if desc.Message() != nil {
			f.inner = layoutOf(t.Field(i).Type)
		}
		if f.level > Level1 || f.inner != nil {
			l.fields = append(l.fields, f)
		}
	}
	return l
}

func fieldLevel(f protoreflect.FieldDescriptor) uint32 {
	if f.ContainingOneof() != nil { // only Command has one
		return record.Kinds[f.Number()].Level
	}
	return max(Level1, proto.GetExtension(f.Options(), E_Level).(uint32))
}
