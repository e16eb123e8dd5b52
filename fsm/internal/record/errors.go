package record

import "strings"

// Error is an error with a stable code, for example "not_found". Nodes send the code to each other,
// and errors.Is compares it.
//
//fsm:export
type Error struct {
	code, message string
}

func (e *Error) Error() string { return e.message }

// Code returns the stable code, for example "not_found".
func (e *Error) Code() string { return e.code }

// WithMessage returns an error with the same code and another message.
func (e *Error) WithMessage(message string) *Error { return &Error{e.code, message} }

// Is matches any error with the same code.
func (e *Error) Is(target error) bool {
	t, ok := target.(interface{ Code() string })
	return ok && t.Code() == e.code
}

// Errors of commands that were refused.
//
//fsm:export
var (
	ErrNotFound   = &Error{"not_found", "there is no such task"}
	ErrStale      = &Error{"stale", "this is no longer the task's current attempt"}
	ErrFinished   = &Error{"finished", "the task is finished already"}
	ErrUnfinished = &Error{"unfinished", "the task is not finished yet; cancel it first"}
	ErrIDTaken    = &Error{"id_taken", "another task has this id; choose another one, or leave it out"}
	ErrKeyReused  = &Error{"key_reused",
		"this Idempotency-Key was used for another request; use a new key for a new request"}
	ErrQueueFull = &Error{"queue_full", "the queue is full; try again later"}
	// ErrTooLarge means that waiting for room in the queue would not help.
	ErrTooLarge = &Error{"too_large", "these tasks do not fit into the queue together; send fewer at a time"}
	ErrDiskFull = &Error{"disk_full", "a node is short of disk space: see which with `pytasks cluster status`, " +
		"and free some there, or delete finished tasks with `pytasks task rm`"}
	ErrNameTaken = &Error{"name_taken", "another node of this cluster has this name; choose another --name"}
	ErrPackBusy  = &Error{"pack_busy",
		"unfinished tasks need this pack, or it is being removed; wait until they are done, or remove it by force"}
	ErrNoPack = &Error{"no_pack",
		"the release of the pack that this task needs is not installed, or is being removed; try again"}
	ErrNoBlob = &Error{"no_blob",
		"no reachable node has the arguments, the result or the file; try again later"}
	// ErrValueLost replaces ErrNoBlob for an ephemeral blob. Waiting would not help.
	ErrValueLost = &Error{"value_lost", "this value had one copy, which is lost or damaged; send or compute it again"}
	ErrNoStack   = &Error{"no_stack",
		"only Python tasks, and Go tasks that are part of pytasks, have stack traces"}
	ErrLastAdmin = &Error{"last_admin", "no administrator would be left; first give another user the scope admin"}
	// ErrNameReserved means that a removed user had the name.
	ErrNameReserved = &Error{"name_reserved",
		"this name is reserved for a removed user, whose tasks remain; choose another name, or restore the user"}
	ErrLastNode = &Error{"last_node",
		"no other node takes tasks, so nothing would run; resume or add one first, or drain this node by force"}
	ErrConflict = &Error{"conflict", "it was changed in the meantime, or exists already; check it and try again"}
	// ErrUpgradeNeeded means that some node of the cluster may not support this yet: see State.Level.
	ErrUpgradeNeeded = &Error{"upgrade_needed",
		"the cluster cannot do this before its upgrade is complete; `pytasks cluster status` shows what is missing"}
	// ErrRevoked means that Apply has refused the command because of its Actor.
	ErrRevoked = &Error{"token_revoked", "the key or token of this request was revoked, or its user has lost rights"}
	// ErrForbidden means that an Actor with OwnOnly has tried to change another user's work.
	ErrForbidden = &Error{"forbidden", "this belongs to another user"}

	// ErrInvalid means that a command is invalid, or no longer possible in the current state.
	ErrInvalid   = &Error{"misfit", "the command is invalid, or no longer possible"}
	ErrBadCursor = &Error{"bad_cursor", "the cursor is invalid; leave it out to start again"}
	// ErrEventsGone means that a reader has missed events.
	ErrEventsGone = &Error{"events_gone", "events after this position have been deleted"}

	// ErrNoLeader means that nothing was written.
	ErrNoLeader = &Error{"no_leader",
		"the cluster has no leader, so nothing was written; try again, and if this lasts, see `pytasks cluster status`"}
	// ErrUnknown means that the command may or may not have been written.
	ErrUnknown = &Error{"unknown", "the outcome is unknown: the command may or may not have been written"}
)

// Name returns the name that the audit log shows to users. It never changes, unlike the names in
// fsm.proto.
func (c Code) Name() string {
	if c == Code_OK {
		return "OK"
	}
	return strings.ToUpper(c.Err().(*Error).code)
}

// codeErrors has the errors of all codes except OK and INVALID.
var codeErrors = map[Code]*Error{
	Code_STALE: ErrStale, Code_NOT_FOUND: ErrNotFound, Code_FINISHED: ErrFinished, Code_ID_TAKEN: ErrIDTaken,
	Code_KEY_REUSED: ErrKeyReused, Code_QUEUE_FULL: ErrQueueFull, Code_DISK_FULL: ErrDiskFull,
	Code_NAME_TAKEN: ErrNameTaken, Code_PACK_BUSY: ErrPackBusy, Code_NO_PACK: ErrNoPack,
	Code_LAST_ADMIN: ErrLastAdmin, Code_CONFLICT: ErrConflict, Code_LAST_NODE: ErrLastNode,
	Code_UPGRADE_NEEDED: ErrUpgradeNeeded, Code_UNFINISHED: ErrUnfinished,
	Code_NAME_RESERVED: ErrNameReserved, Code_ACTOR_REVOKED: ErrRevoked, Code_FORBIDDEN: ErrForbidden,
}

// Err returns the error of a code, nil for OK.
func (c Code) Err() error {
	if c == Code_OK {
		return nil
	}
	if err := codeErrors[c]; err != nil {
		return err
	}
	return ErrInvalid
}

// Err returns the error of an outcome, nil for OK. It has the leader's message, if there is one.
func (o *Outcome) Err() error {
	switch {
	case o.TooLarge:
		return ErrTooLarge.WithMessage(o.Message)
	case o.Message != "" && (o.Code == Code_QUEUE_FULL || o.Code == Code_CONFLICT || o.Code == Code_FORBIDDEN):
		return codeErrors[o.Code].WithMessage(o.Message)
	}
	return o.Code.Err()
}
