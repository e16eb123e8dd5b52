package fsm

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"reflect"
	"strconv"
	"sync"
)

// command describes one kind of command: everything that the state machine, the queue and the
// leader need to know about it, apart from its fields.
type command struct {
	// level is the lowest cluster level at which the log may contain the command.
	level uint32
	// sender decides how urgent the command is.
	sender sender
	// visible makes Queue wait until the nodes show the change, so that the user's next request
	// finds it on any node.
	visible bool
	// removes means that the command removes something. If Queue sends such a command again and there is
	// nothing to remove, an earlier try has worked.
	removes bool
	// apply changes the state. It depends on the state and the command alone.
	apply func(a *applier, c *Command) (*Outcome, error)
	// action is the command's name in the audit log. It is part of the API. Commands that no user
	// sends have none.
	action string
	// class is the part of the audit log that records the command.
	class auditClass
	// describe returns what the audit log records about the command. nil means only the action.
	describe func(a *applier, c *Command, out *Outcome) auditSubject
}

// sender is the party that sends a command.
type sender int

const (
	// user sends requests to the API of any node. They wait behind earlier requests.
	user sender = iota
	// node reports what has happened on it. Reports never wait behind users' requests.
	node
	// leader does its own work, which is as urgent as a report.
	leader
)

// commands has a row for each command, at its number in fsm.proto.
var commands = [...]command{
	1: { // queues tasks, all or none
		level: Level1, sender: user, apply: handle((*Command).GetSubmit, (*applier).submit),
		action: "submit", class: auditTasks, describe: func(_ *applier, c *Command, out *Outcome) auditSubject {
			tasks := c.GetSubmit().Tasks
			if len(tasks) == 0 {
				return auditSubject{}
			}
			return auditSubject{target: tasks[0].id(out), detail: tasks[0].Type, count: len(tasks)}
		},
	},
	2: { // gives a pending task to a node, as its next attempt
		level: Level1, sender: leader, apply: handle((*Command).GetAssign, (*applier).assign),
		describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: keyText(c.GetAssign().Key)}
		},
	},
	3: { // records the outcome of an attempt, once
		level: Level1, sender: node, apply: handle((*Command).GetFinish, (*applier).finish),
		describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: keyText(c.GetFinish().Key)}
		},
	},
	4: { // returns a task to the queue without an outcome
		level: Level1, sender: node, apply: handle((*Command).GetRequeue, (*applier).requeue),
		describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: keyText(c.GetRequeue().Key), detail: c.GetRequeue().Reason}
		},
	},
	5: { // revokes an unfinished task
		level: Level1, sender: user, apply: handle((*Command).GetCancel, (*applier).cancel),
		action: "cancel", class: auditTasks, describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetCancel().Id}
		},
	},
	6: { // makes due tasks ready, and ends those that have waited for too long
		level: Level1, sender: leader, apply: handle((*Command).GetTick, (*applier).tick),
	},
	7: { // deletes old records, such as finished tasks, Idempotency-Keys and audit records
		level: Level1, sender: leader, apply: handle((*Command).GetPurge, (*applier).purge),
	},
	8: { // registers a boot of a node
		level: Level1, sender: node, apply: handle((*Command).GetNodeUp, (*applier).nodeUp),
		describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetNodeUp().Name}
		},
	},
	9: { // requeues the tasks of a node that is gone; also removes a node for good
		level: Level1, sender: leader, visible: true, apply: handle((*Command).GetNodeDown, (*applier).nodeDown),
		action: "node.remove", describe: func(a *applier, c *Command, _ *Outcome) auditSubject {
			d := c.GetNodeDown()
			if d.Forget {
				return auditSubject{target: a.nodeName(d.NodeBoot), detail: "removed"}
			}
			return auditSubject{target: a.nodeName(d.NodeBoot), detail: d.Reason}
		},
	},
	10: { // stops or resumes giving tasks to a node; sent by users too
		level: Level1, sender: node, visible: true, apply: handle((*Command).GetNodeDrain, (*applier).nodeDrain),
		action: "node.drain", describe: func(a *applier, c *Command, _ *Outcome) auditSubject {
			d := c.GetNodeDrain()
			if d.Draining {
				return auditSubject{target: a.nodeName(d.NodeBoot), detail: "drain"}
			}
			return auditSubject{target: a.nodeName(d.NodeBoot), detail: "resume"}
		},
	},
	11: { // installs a release of a pack and makes it the current one
		level: Level1, sender: user, visible: true, apply: handle((*Command).GetPackPut, (*applier).packPut),
		action: "pack.install", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetPackPut().Name, detail: c.GetPackPut().Release}
		},
	},
	12: { // makes another release of a pack the current one
		level: Level1, sender: user, visible: true, apply: handle((*Command).GetPackUse, (*applier).packUse),
		action: "pack.use", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetPackUse().Name, detail: c.GetPackUse().Release}
		},
	},
	13: { // removes a release of a pack, or the whole pack
		level: Level1, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetPackRemove, (*applier).packRemove),
		action: "pack.remove", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetPackRemove().Name, detail: c.GetPackRemove().Release}
		},
	},
	14: { // updates the list of packs that a node can run
		level: Level1, sender: node, apply: handle((*Command).GetNodePacks, (*applier).nodePacks),
		describe: func(a *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: a.nodeName(c.GetNodePacks().NodeBoot)}
		},
	},
	15: { // creates or changes a user
		level: Level1, sender: user, visible: true, apply: handle((*Command).GetUserPut, (*applier).userPut),
		action: "user.put", describe: func(a *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetUserPut().Name, detail: a.auditDetail}
		},
	},
	16: { // removes a user
		level: Level1, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetUserRemove, (*applier).userRemove),
		action: "user.remove", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetUserRemove().Name}
		},
	},
	17: { // replaces the keys that sign tokens
		level: Level1, sender: user, visible: true,
		apply:  handle((*Command).GetSigningKeysPut, (*applier).signingKeysPut),
		action: "keys.put", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			keys := c.GetSigningKeysPut().Keys
			if len(keys) == 0 {
				return auditSubject{}
			}
			return auditSubject{target: keys[0].Id, detail: keys[0].Algorithm, count: len(keys)}
		},
	},
	18: { // starts, continues or ends a rotation of the cluster secret
		level: Level1, sender: user, visible: true, apply: handle((*Command).GetSecretRotate, (*applier).secretRotate),
		action: "secret.put", describe: func(a *applier, c *Command, _ *Outcome) auditSubject {
			if r := c.GetSecretRotate().Rotation; r != nil {
				return auditSubject{target: r.To, detail: "phase " + strconv.FormatUint(uint64(r.Phase), 10)}
			}
			return auditSubject{target: a.auditDetail, detail: "over"}
		},
	},
	19: { // adds labels to a node, or removes some
		level: Level1, sender: user, visible: true, apply: handle((*Command).GetNodeLabel, (*applier).nodeLabel),
		action: "node.label", describe: func(a *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: a.nodeName(c.GetNodeLabel().NodeBoot), detail: c.GetNodeLabel().auditText()}
		},
	},
	20: { // raises the cluster level, once every member can apply the new one
		level: Level1, sender: leader, apply: handle((*Command).GetLevelRaise, (*applier).levelRaise),
	},
	21: { // records that the members' clocks were set forward or back
		level: Level2, sender: leader, apply: handle((*Command).GetClockStep, (*applier).clockStep),
	},
	22: { // sets an environment variable for the tasks of a pack
		level: Level2, sender: user, visible: true, apply: handle((*Command).GetEnvPut, (*applier).envPut),
		action: "env.put", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetEnvPut().Name, detail: c.GetEnvPut().Pack}
		},
	},
	23: { // removes an environment variable for tasks
		level: Level2, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetEnvRemove, (*applier).envRemove),
		action: "env.remove", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetEnvRemove().Name, detail: c.GetEnvRemove().Pack}
		},
	},
	24: { // lets a user refer to a file that they have uploaded
		level: Level2, sender: user, visible: true, apply: handle((*Command).GetFilePut, (*applier).filePut),
		action: "file.upload", class: auditTasks, describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			subject := auditSubject{target: hex.EncodeToString(c.GetFilePut().Blob.GetDigest())}
			if c.GetFilePut().End {
				subject.detail = "ended early"
			}
			return subject
		},
	},
	25: { // starts a workflow
		level: Level2, sender: user, apply: handle((*Command).GetWorkflowStart, (*applier).workflowStart),
		action: "workflow.start", class: auditTasks, describe: func(_ *applier, c *Command, out *Outcome) auditSubject {
			w := c.GetWorkflowStart()
			about := auditSubject{target: keyText(w.Key), detail: w.Name, count: len(w.Steps)}
			if len(out.Ids) > 0 { // with an Idempotency-Key, it may be an earlier workflow
				about.target = out.Ids[0]
			}
			return about
		},
	},
	26: { // makes the task of a step ready, or creates some of its parts
		level: Level2, sender: leader, apply: handle((*Command).GetStepRun, (*applier).stepRun),
	},
	27: { // ends a step that need not run, or cannot
		level: Level2, sender: leader, apply: handle((*Command).GetStepEnd, (*applier).stepEnd),
	},
	28: { // cancels a workflow
		level: Level2, sender: user, apply: handle((*Command).GetWorkflowCancel, (*applier).workflowCancel),
		action: "workflow.cancel", class: auditTasks, describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: keyText(c.GetWorkflowCancel().Key)}
		},
	},
	29: { // runs steps of a finished workflow again
		level: Level2, sender: user, apply: handle((*Command).GetWorkflowRerun, (*applier).workflowRerun),
		action: "workflow.rerun", class: auditTasks, describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: keyText(c.GetWorkflowRerun().Key), count: len(c.GetWorkflowRerun().Steps)}
		},
	},
	30: { // creates or replaces a schedule
		level: Level2, sender: user, visible: true, apply: handle((*Command).GetSchedulePut, (*applier).schedulePut),
		action: "schedule.put", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			p := c.GetSchedulePut()
			if p.Paused {
				return auditSubject{target: p.Name, detail: "paused"}
			}
			return auditSubject{target: p.Name, detail: p.Plan.GetCron()}
		},
	},
	31: { // removes a schedule
		level: Level2, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetScheduleRemove, (*applier).scheduleRemove),
		action: "schedule.remove", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetScheduleRemove().Name}
		},
	},
	32: { // starts what a schedule runs, when it is due; sent by users too, to run it at another time
		level: Level2, sender: leader, apply: handle((*Command).GetScheduleFire, (*applier).scheduleFire),
		action: "schedule.run", class: auditTasks, describe: func(_ *applier, c *Command, out *Outcome) auditSubject {
			about := auditSubject{target: c.GetScheduleFire().Name}
			if len(out.Ids) > 0 {
				about.detail = out.Ids[0]
			}
			return about
		},
	},
	33: { // sets or changes the limit of a task type
		level: Level2, sender: user, visible: true, apply: handle((*Command).GetLimitPut, (*applier).limitPut),
		action: "limit.put", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetLimitPut().Type, detail: c.GetLimitPut().auditText()}
		},
	},
	34: { // removes the limit of a task type
		level: Level2, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetLimitRemove, (*applier).limitRemove),
		action: "limit.remove", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetLimitRemove().Type}
		},
	},
	35: { // deletes a finished task
		level: Level2, sender: user, removes: true, apply: handle((*Command).GetTaskDelete, (*applier).taskDelete),
		action: "delete", class: auditTasks, describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetTaskDelete().Id}
		},
	},
	36: { // creates or replaces a webhook
		level: Level2, sender: user, visible: true, apply: handle((*Command).GetWebhookPut, (*applier).webhookPut),
		action: "webhook.put", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetWebhookPut().Name} // many URLs contain a secret
		},
	},
	37: { // removes a webhook
		level: Level2, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetWebhookRemove, (*applier).webhookRemove),
		action: "webhook.remove", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetWebhookRemove().Name}
		},
	},
	38: { // records which events a webhook has received
		level: Level2, sender: leader, apply: handle((*Command).GetWebhookAck, (*applier).webhookAck),
	},
	39: { // deletes a finished workflow, or some of its tasks
		level: Level3, sender: user, removes: true,
		apply:  handle((*Command).GetWorkflowDelete, (*applier).workflowDelete),
		action: "workflow.delete", class: auditTasks, describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: keyText(c.GetWorkflowDelete().Key), count: len(c.GetWorkflowDelete().Tasks)}
		},
	},
	40: { // gives a user an API key
		level: Level3, sender: user, visible: true, apply: handle((*Command).GetApiKeyAdd, (*applier).apiKeyAdd),
		action: "apikey.add", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetApiKeyAdd().User, detail: c.GetApiKeyAdd().Key.GetName()}
		},
	},
	41: { // removes an API key
		level: Level3, sender: user, visible: true, removes: true,
		apply:  handle((*Command).GetApiKeyRevoke, (*applier).apiKeyRevoke),
		action: "apikey.revoke", describe: func(_ *applier, c *Command, _ *Outcome) auditSubject {
			return auditSubject{target: c.GetApiKeyRevoke().User, detail: c.GetApiKeyRevoke().Name}
		},
	},
	42: { // stores the last use of an API key
		level: Level3, sender: node, apply: handle((*Command).GetApiKeyUse, (*applier).apiKeyUse),
	},
	43: { // confirms that the code of an attempt is about to run
		level: Level3, sender: node, apply: handle((*Command).GetBegin, (*applier).begin),
	},
	44: { // stores the state of a running attempt
		level: Level3, sender: node, apply: handle((*Command).GetCheckpoint, (*applier).checkpoint),
	},
	45: { // removes the files of tasks that have succeeded
		level: Level4, sender: user, apply: handle((*Command).GetFilesDelete, (*applier).filesDelete),
		action: "files.delete", class: auditTasks, describe: func(_ *applier, c *Command, out *Outcome) auditSubject {
			return auditSubject{target: cmp.Or(c.GetFilesDelete().Tasks...).GetId(), count: int(out.Count)}
		},
	},
}

// handle combines the getter of a command's message with the function that applies the message.
func handle[M any](
	get func(*Command) M, apply func(*applier, M) (*Outcome, error),
) func(*applier, *Command) (*Outcome, error) {
	return func(a *applier, c *Command) (*Outcome, error) { return apply(a, get(c)) }
}

// commandNumbers maps the Go type of Command.Kind to the command's number.
var commandNumbers = sync.OnceValue(func() map[reflect.Type]uint32 {
	numbers := map[reflect.Type]uint32{}
	kinds := (*Command)(nil).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		c := new(Command)
		c.ProtoReflect().Mutable(kinds.Get(i))
		numbers[reflect.TypeOf(c.Kind)] = uint32(kinds.Get(i).Number())
	}
	return numbers
})

// number returns the number of a command, 0 if this build does not know it.
func (c *Command) number() uint32 {
	switch c.Kind.(type) { // every task has these, and each is looked up several times
	case *Command_Submit:
		return 1
	case *Command_Assign:
		return 2
	case *Command_Finish:
		return 3
	}
	return commandNumbers()[reflect.TypeOf(c.Kind)]
}

// IsReport reports whether a command must never wait behind users' requests, because it is a node's
// report or the leader's own work.
func (c *Command) IsReport() bool { return commands[c.number()].sender != user }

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
		return overhead + len(f.Result) + len(f.Log) + len(f.Files)*fileOverhead + f.Again.SizeVT()
	}
	return overhead + c.SizeVT()
}

// ActionName returns the name of the command in an audit record, for example "pack.install".
func (a *Audit) ActionName() string {
	if int(a.Action) < len(commands) && commands[a.Action].action != "" {
		return commands[a.Action].action
	}
	return fmt.Sprintf("command.%d", a.Action)
}
