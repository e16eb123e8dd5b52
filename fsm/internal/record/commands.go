package record

import (
	"fmt"
	"reflect"
	"sync"
)

// Kind is what the queue, the leader and the audit log know about one kind of command, apart from its fields.
type Kind struct {
	// Level is the lowest cluster level at which the log may contain the command.
	Level uint32
	// Sender decides how urgent the command is.
	Sender Sender
	// Visible makes Queue wait until the nodes show the change, so that the user's next request
	// finds it on any node.
	Visible bool
	// Removes means that the command removes something. If Queue sends such a command again and there is
	// nothing to remove, an earlier try has worked.
	Removes bool
	// Action is the command's name in the audit log. It is part of the API. Commands that no user
	// sends have none.
	Action string
	// ForTasks puts the command into the audit log's class for tasks, workflows and uploads.
	ForTasks bool
}

// Sender is the party that sends a command.
type Sender int

// The senders.
const (
	ByUser   Sender = iota // a request to the API of any node; it waits behind earlier requests
	ByNode                 // a report of what has happened on a node; it never waits behind users' requests
	ByLeader               // the leader's own work, which is as urgent as a report
)

// Kinds has a row for each command, at its number in fsm.proto.
var Kinds = [...]Kind{
	1:  {Level: Level1, Sender: ByUser, Action: "submit", ForTasks: true},
	2:  {Level: Level1, Sender: ByLeader}, // Assign
	3:  {Level: Level1, Sender: ByNode},   // Finish
	4:  {Level: Level1, Sender: ByNode},   // Requeue
	5:  {Level: Level1, Sender: ByUser, Action: "cancel", ForTasks: true},
	6:  {Level: Level1, Sender: ByLeader}, // Tick
	7:  {Level: Level1, Sender: ByLeader}, // Purge
	8:  {Level: Level1, Sender: ByNode},   // NodeUp
	9:  {Level: Level1, Sender: ByLeader, Visible: true, Action: "node.remove"},
	10: {Level: Level1, Sender: ByNode, Visible: true, Action: "node.drain"},
	11: {Level: Level1, Sender: ByUser, Visible: true, Action: "pack.install"},
	12: {Level: Level1, Sender: ByUser, Visible: true, Action: "pack.use"},
	13: {Level: Level1, Sender: ByUser, Visible: true, Removes: true, Action: "pack.remove"},
	14: {Level: Level1, Sender: ByNode}, // NodePacks
	15: {Level: Level1, Sender: ByUser, Visible: true, Action: "user.put"},
	16: {Level: Level1, Sender: ByUser, Visible: true, Removes: true, Action: "user.remove"},
	17: {Level: Level1, Sender: ByUser, Visible: true, Action: "keys.put"},
	18: {Level: Level1, Sender: ByUser, Visible: true, Action: "secret.put"},
	19: {Level: Level1, Sender: ByUser, Visible: true, Action: "node.label"},
	20: {Level: Level1, Sender: ByLeader}, // LevelRaise
	21: {Level: Level2, Sender: ByLeader}, // ClockStep
	22: {Level: Level2, Sender: ByUser, Visible: true, Action: "env.put"},
	23: {Level: Level2, Sender: ByUser, Visible: true, Removes: true, Action: "env.remove"},
	24: {Level: Level2, Sender: ByUser, Visible: true, Action: "file.upload", ForTasks: true},
	25: {Level: Level2, Sender: ByUser, Action: "workflow.start", ForTasks: true},
	26: {Level: Level2, Sender: ByLeader}, // StepRun
	27: {Level: Level2, Sender: ByLeader}, // StepEnd
	28: {Level: Level2, Sender: ByUser, Action: "workflow.cancel", ForTasks: true},
	29: {Level: Level2, Sender: ByUser, Action: "workflow.rerun", ForTasks: true},
	30: {Level: Level2, Sender: ByUser, Visible: true, Action: "schedule.put"},
	31: {Level: Level2, Sender: ByUser, Visible: true, Removes: true, Action: "schedule.remove"},
	32: {Level: Level2, Sender: ByLeader, Action: "schedule.run", ForTasks: true},
	33: {Level: Level2, Sender: ByUser, Visible: true, Action: "limit.put"},
	34: {Level: Level2, Sender: ByUser, Visible: true, Removes: true, Action: "limit.remove"},
	35: {Level: Level2, Sender: ByUser, Visible: true, Removes: true, Action: "delete", ForTasks: true},
	36: {Level: Level2, Sender: ByUser, Visible: true, Action: "webhook.put"},
	37: {Level: Level2, Sender: ByUser, Visible: true, Removes: true, Action: "webhook.remove"},
	38: {Level: Level2, Sender: ByLeader}, // WebhookAck
	39: {Level: Level3, Sender: ByUser, Visible: true, Removes: true, Action: "workflow.delete", ForTasks: true},
	40: {Level: Level3, Sender: ByUser, Visible: true, Action: "apikey.add"},
	41: {Level: Level3, Sender: ByUser, Visible: true, Removes: true, Action: "apikey.revoke"},
	42: {Level: Level3, Sender: ByNode}, // ApiKeyUse
	43: {Level: Level3, Sender: ByNode}, // Begin
	44: {Level: Level3, Sender: ByNode}, // Checkpoint
	45: {Level: Level4, Sender: ByUser, Action: "files.delete", ForTasks: true},
	46: {Level: Level4, Sender: ByUser, Visible: true, Action: "authority.put"},
	47: {Level: Level4, Sender: ByUser, Visible: true, Action: "invitation.put"},
	48: {Level: Level4, Sender: ByUser, Visible: true, Removes: true, Action: "invitation.remove"},
	49: {Level: Level4, Sender: ByUser, Visible: true, Action: "invitation.redeem"},
	50: {Level: Level4, Sender: ByUser, Visible: true, Removes: true, Action: "credential.remove"},
	51: {Level: Level4, Sender: ByUser, Action: "run.report", ForTasks: true},
	52: {Level: Level4, Sender: ByUser, Action: "run.cancel", ForTasks: true},
	53: {Level: Level5, Sender: ByUser, Action: "ledger.append", ForTasks: true},
	54: {Level: Level5, Sender: ByUser, Removes: true, Action: "ledger.remove"},
}

// CommandNumbers maps the Go type of Command.Kind to the command's number.
var CommandNumbers = sync.OnceValue(func() map[reflect.Type]uint32 {
	numbers := map[reflect.Type]uint32{}
	kinds := (*Command)(nil).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		c := new(Command)
		c.ProtoReflect().Mutable(kinds.Get(i))
		numbers[reflect.TypeOf(c.Kind)] = uint32(kinds.Get(i).Number())
	}
	return numbers
})

// NumberOf returns the number of a command, 0 if this build does not know it.
func NumberOf(c *Command) uint32 {
	switch c.Kind.(type) { // every task has these, and each is looked up several times
	case *Command_Submit:
		return 1
	case *Command_Assign:
		return 2
	case *Command_Finish:
		return 3
	}
	return CommandNumbers()[reflect.TypeOf(c.Kind)]
}

// IsReport reports whether a command must never wait behind users' requests, because it is a node's
// report or the leader's own work.
func (c *Command) IsReport() bool { return Kinds[NumberOf(c)].Sender != ByUser }

// ApproxSize returns about how many bytes a command adds to a log entry.
func (c *Command) ApproxSize() int {
	const overhead, fileOverhead = 64, 128
	switch k := c.Kind.(type) {
	case *Command_Submit: // Submit and Finish are frequent, and counting every field takes time
		n := overhead
		for _, t := range k.Submit.Tasks {
			n += len(t.Args) + len(t.Where) + len(t.Files)*fileOverhead + t.ExtraBytes() + overhead
		}
		return n
	case *Command_Finish:
		f := k.Finish
		return overhead + len(f.Result) + len(f.Log) + len(f.Args) + len(f.Files)*fileOverhead + f.Again.SizeVT() +
			f.Held.SizeVT()
	}
	return overhead + c.SizeVT()
}

// ActionName returns the name of the command in an audit record, for example "pack.install".
func (a *Audit) ActionName() string {
	if int(a.Action) < len(Kinds) && Kinds[a.Action].Action != "" {
		return Kinds[a.Action].Action
	}
	return fmt.Sprintf("command.%d", a.Action)
}
