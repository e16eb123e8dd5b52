package wire

// Ledger is a list of lines that only grows, and stays until it is deleted.
type Ledger struct {
	Name  string `json:"name"`
	Owner string `json:"owner"`
	Size  uint64 `json:"size" doc:"In bytes."`
}

// LedgerList is the answer to GET /ledgers.
type LedgerList struct {
	Ledgers []Ledger `json:"ledgers"`
}

// LedgerEntry is the body of POST /ledgers/{name}.
type LedgerEntry struct {
	Cursor string `json:"cursor,omitempty" doc:"From your latest read."`
	Entry  string `json:"entry" doc:"One line. It is not added if an equal one follows the cursor, so make it unique."`
}

// LedgerRead is the body of POST /ledgers/{name}/read.
type LedgerRead struct {
	Cursor   string   `json:"cursor,omitempty" doc:"From your latest read. Without it, the answer has the first entries."`
	Attempts []string `json:"attempts,omitempty" doc:"Values of attempt that other readers have got."`
}

// LedgerPage is the answer to POST /ledgers/{name}/read.
type LedgerPage struct {
	Entries []string `json:"entries"`
	Cursor  string   `json:"cursor" doc:"Empty if there is no such ledger yet."`
	More    bool     `json:"more" doc:"Further entries follow."`

	Time     float64           `json:"time" doc:"The node's clock, in seconds since 1970."`
	Attempt  string            `json:"attempt,omitempty" doc:"Stands for the attempt whose token has sent the request."`
	Attempts map[string]string `json:"attempts" doc:"For each one in the request: running, succeeded or lost."`
}
