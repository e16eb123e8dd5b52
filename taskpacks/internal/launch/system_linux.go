package launch

import (
	"golang.org/x/sys/unix"
)

// IoctlUnread returns the unread bytes of a pipe. It is called FIONREAD on other systems.
const IoctlUnread = unix.TIOCINQ
