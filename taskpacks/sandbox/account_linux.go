package sandbox

// account is the user of the machine that tasks run as.
type account struct {
	uid uint32
}
