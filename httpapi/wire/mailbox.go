package wire

// MailboxMessage is the body of POST /mailboxes/{name}/requests, or the reply to it.
type MailboxMessage struct {
	ID   string `json:"id" required:"true" doc:"Chosen by the call: 1 to 64 bytes."`
	Data []byte `json:"data" required:"true" doc:"At most 1 MiB, as base64."`
}

// MailboxAnswer is the answer to POST /mailboxes/{name}/requests.
type MailboxAnswer struct {
	Reply   []byte `json:"reply,omitzero" optional:"true" doc:"The data of the program's reply, as base64."`
	Waiting bool   `json:"waiting,omitempty" doc:"There is no reply yet, but a program has listened."`
}

// MailboxReplies is the body of POST /mailboxes/{name}.
type MailboxReplies struct {
	Replies []MailboxMessage `json:"replies,omitempty" doc:"Those that no call waits for are dropped."`
	Wait    bool             `json:"wait,omitempty" doc:"Take requests, and wait up to 5 s for the first."`
}

// MailboxRequests is its answer.
type MailboxRequests struct {
	Requests []MailboxRequest `json:"requests" doc:"Oldest first, with up to about 4 MiB of data."`
}

// MailboxRequest is a message with its sender, which the node has taken from the token.
type MailboxRequest struct {
	MailboxMessage
	Task    string `json:"task"`
	Attempt uint32 `json:"attempt"`
}
