package record

import "google.golang.org/protobuf/encoding/protowire"

// The numbers of the fields that a Decoder reads itself, from fsm.proto.
const (
	entryCommands = 2
	commandSubmit = 1
	commandAssign = 2
	commandFinish = 3
	submitTasks   = 1
)

const (
	// maxReused is how many messages of each type a Decoder keeps for the next entry. Together they take 2 MiB.
	maxReused = 2048
	// sharedBoots is the size of the table of NodeBoots. Nodes whose numbers collide in it share less.
	sharedBoots = 64
)

// Decoder decodes log entries like Entry.UnmarshalVTUnsafe, but uses the same memory for the commands of each entry.
// A batch has a NewTask and a Finish for each task, and often an Assign. Apply only reads them, so allocating them
// would be a waste. The zero value is ready to use, by one goroutine at a time.
//
// After Reset, the Entry and its Command, NewTask, Assign and Finish messages are invalid. The messages and
// slices in their fields stay valid, and all other commands do, too.
type Decoder struct {
	entry    Entry
	commands reused[Command]
	tasks    reused[NewTask]
	assigns  reused[assignKind]
	finishes reused[finishKind]

	boot  NodeBoot               // receives the NodeBoot of a message, see shareBoot
	boots [sharedBoots]*NodeBoot // by node number
}

type assignKind struct {
	kind   Command_Assign
	assign Assign
}

type finishKind struct {
	kind   Command_Finish
	finish Finish
}

// Decode returns the entry in data, with which it shares memory. Call Reset before the next one, even after an error.
func (d *Decoder) Decode(data []byte) (*Entry, error) {
	e := &d.entry
	return e, eachField(data, e.UnmarshalVTUnsafe, func(number protowire.Number, val []byte) (bool, error) {
		if number != entryCommands {
			return false, nil
		}
		c := d.commands.next()
		e.Commands = append(e.Commands, c)
		return true, d.command(c, val)
	})
}

func (d *Decoder) command(c *Command, data []byte) error {
	return eachField(data, c.UnmarshalVTUnsafe, func(number protowire.Number, val []byte) (bool, error) {
		switch {
		case c.Kind != nil: // no encoder writes two kinds, and the generated code knows how to merge them
		case number == commandSubmit:
			s := new(Submit)
			c.Kind = &Command_Submit{Submit: s}
			return true, d.submit(s, val)
		case number == commandAssign:
			k := d.assigns.next()
			c.Kind, k.kind.Assign, k.assign.NodeBoot = &k.kind, &k.assign, &d.boot
			err := k.assign.UnmarshalVTUnsafe(val)
			k.assign.NodeBoot = d.shareBoot()
			return true, err
		case number == commandFinish:
			k := d.finishes.next()
			c.Kind, k.kind.Finish = &k.kind, &k.finish
			return true, k.finish.UnmarshalVTUnsafe(val)
		}
		return false, nil
	})
}

func (d *Decoder) submit(s *Submit, data []byte) error {
	return eachField(data, s.UnmarshalVTUnsafe, func(number protowire.Number, val []byte) (bool, error) {
		if number != submitTasks {
			return false, nil
		}
		n := d.tasks.next()
		s.Tasks, n.NodeBoot = append(s.Tasks, n), &d.boot
		err := n.UnmarshalVTUnsafe(val)
		n.NodeBoot = d.shareBoot()
		return true, err
	})
}

// shareBoot empties d.boot, and returns an equal message that the tasks of a node share. It returns nil for an
// empty one, which names no node either.
func (d *Decoder) shareBoot() *NodeBoot {
	node, boot, unknown := d.boot.Node, d.boot.Boot, d.boot.unknownFields
	d.boot.Node, d.boot.Boot, d.boot.unknownFields = 0, 0, nil
	shared := &d.boots[node%sharedBoots]
	switch {
	case unknown != nil:
		return &NodeBoot{Node: node, Boot: boot, unknownFields: unknown}
	case node == 0 && boot == 0:
		return nil
	case (*shared).GetNode() != node || (*shared).GetBoot() != boot:
		*shared = &NodeBoot{Node: node, Boot: boot}
	}
	return *shared
}

// Reset takes back the messages of the last entry.
func (d *Decoder) Reset() {
	list := d.entry.Commands
	if clear(list); cap(list) > 4*maxReused {
		list = nil
	}
	d.entry = Entry{Commands: list[:0]}
	d.commands.reset()
	d.tasks.reset()
	d.assigns.reset()
	d.finishes.reset()
}

// eachField calls take with the value of each field of a message that has a length. Other fields, those that take
// leaves, and invalid data go to merge, the generated decoder of the message.
func eachField(
	data []byte, merge func([]byte) error, take func(protowire.Number, []byte) (taken bool, err error),
) error {
	for len(data) > 0 {
		number, kind, tagSize := protowire.ConsumeTag(data)
		if tagSize < 0 {
			return merge(data)
		}
		var val []byte
		var size int
		if kind == protowire.BytesType {
			val, size = protowire.ConsumeBytes(data[tagSize:])
		} else {
			size = protowire.ConsumeFieldValue(number, kind, data[tagSize:])
		}
		if size < 0 {
			return merge(data)
		}
		var taken bool
		var err error
		if kind == protowire.BytesType {
			taken, err = take(number, val)
		}
		if !taken {
			err = merge(data[:tagSize+size])
		}
		if err != nil {
			return err
		}
		data = data[tagSize+size:]
	}
	return nil
}

// reused hands out zero values of T, and after reset the same ones again.
type reused[T any] struct {
	all  []*T
	used int
}

func (r *reused[T]) next() *T {
	if r.used == maxReused {
		return new(T)
	}
	if r.used == len(r.all) {
		r.all = append(r.all, new(T))
	}
	r.used++
	return r.all[r.used-1]
}

func (r *reused[T]) reset() {
	var zero T
	for _, v := range r.all[:r.used] {
		*v = zero
	}
	r.used = 0
}
