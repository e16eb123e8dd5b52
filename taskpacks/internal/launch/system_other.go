//go:build unix && !linux

package launch

// IoctlUnread returns the unread bytes of a pipe. It is FIONREAD, on all BSDs.
const IoctlUnread = 0x4004667f
