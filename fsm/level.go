package fsm

import (
	"errors"
	"fmt"
	"math"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"

	"pytasks/fsm/store"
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

// fieldLevels has the levels of the fields that were added to existing messages, by "Message.field" in
// fsm.proto. All other fields have the level of their command: see commands.
var fieldLevels = map[string]uint32{
	"NewTask.resources":     Level2,
	"NodeUp.isolation":      Level2,
	"NodeUp.resources":      Level2,
	"Isolation.layers":      Level2,
	"Isolation.gaps":        Level2,
	"Resources.cpu_milli":   Level2,
	"Resources.memory":      Level2,
	"Resources.gpus":        Level2,
	"PackPut.script":        Level2,
	"Purge.max_keys":        Level2,
	"Purge.max_key_bytes":   Level2,
	"UserPut.restore":       Level2,
	"Finish.wants_retry":    Level2,
	"Finish.retry_after_ms": Level2,
	"Purge.max_file_bytes":  Level2,
	"Purge.max_event_bytes": Level2,
	"NewTask.files":         Level2,
	"NewTask.expires":       Level2,
	"NewTask.deadline":      Level2,
	"Retry.on":              Level2,
	"RetryOn.failures":      Level2,
	"Moment.after_ms":       Level2,
	"Moment.at_ms":          Level2,
	"Moment.timer_ms":       Level2,
	"Finish.files":          Level2,
	"File.blob":             Level2,
	"File.name":             Level2,
	"File.type":             Level2,
	"NewTask.limit":         Level2,
	"NewTask.cache":         Level2,
	"Cache.key":             Level2,
	"Cache.max_age_ms":      Level2,
	"Cache.renew":           Level2,
	"Limit.key":             Level2,
	"Limit.running":         Level2,
	"Limit.rate":            Level2,
	"Rate.tasks":            Level2,
	"Rate.per_ms":           Level2,

	"Failure.exception":           Level3,
	"Purge.keep_from_index":       Level3,
	"WebhookRetry.count":          Level3,
	"WebhookRetry.after_index":    Level3,
	"WebhookRetry.after_position": Level3,
	"Cache.same_options":          Level3,
	"Step.cache":                  Level3,
	"Step.reuse":                  Level3,
	"StepCache.options":           Level3,
	"StepCache.any_order":         Level3,
	"StepCache.forced":            Level3,
	"StepRun.cache":               Level3,
	"NewPart.cache":               Level3,
	"NewPart.copy_of":             Level3,
	"RerunStep.cache":             Level3,
	"RerunStep.reuse":             Level3,
}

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

// storedLevel returns the cluster level of a store.
func storedLevel(tx store.Tx) uint32 {
	level, _ := tx.Bucket(bucketMeta).Get(metaLevel)
	return max(Level1, uint32(readU64(level)))
}

// Level returns the cluster level. It never falls, so a command that it allows stays allowed.
func (s *State) Level() uint32 { return s.level.Load() }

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
	return max(Level1, fieldLevels[string(f.Parent().Name())+"."+string(f.Name())])
}
