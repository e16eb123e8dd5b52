//go:build !amd64 && !arm64

package sandbox

// There are no seccomp filters for this architecture.
const nativeArch, x32Calls, sysOpen = 0, 0, 0
