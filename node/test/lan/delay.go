//go:build linux

package lan

import (
	"bytes"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Delay adds a time to each round trip between the host and the others, until the test ends. Call it once for a
// host. The test holds each frame itself, between two tap devices, because not every kernel has netem.
func (h *Host) Delay(roundTrip time.Duration) {
	t, sw := h.network.t, h.network.Switch
	t.Helper()
	near, far := sw.openTap(h.port+"near"), sw.openTap(h.port+"far")
	var wg sync.WaitGroup
	t.Cleanup(func() {
		near.Close()
		far.Close()
		wg.Wait()
	})
	wg.Go(func() { delayFrames(near, far, roundTrip/2) })
	wg.Go(func() { delayFrames(far, near, roundTrip/2) })
	sw.Shell(fmt.Sprintf(`
		ip link add %[1]sbr type bridge
		ip link set %[1]sbr up
		ip link set %[1]sfar master %[1]sbr up
		ip link set %[1]snear master br0 up
		ip link set %[1]s master %[1]sbr`, h.port))
}

func (h *Host) openTap(name string) *os.File {
	h.network.t.Helper()
	var fd int
	h.must(h.inNetwork(func() error {
		request, err := unix.NewIfreq(name)
		if err != nil {
			return err
		}
		if fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
			return err
		}
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			return err
		}
		return unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4) // large frames cost less CPU
	}))
	return os.NewFile(uintptr(fd), name)
}

// delayFrames copies frames until from is closed.
func delayFrames(to, from *os.File, delay time.Duration) {
	type frame struct {
		due  time.Time
		data []byte
	}
	held := make(chan frame, 4096)
	go func() {
		defer close(held)
		for buffer := make([]byte, 1<<17); ; {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			held <- frame{time.Now().Add(delay), bytes.Clone(buffer[:n])}
		}
	}()
	for f := range held {
		time.Sleep(time.Until(f.due))
		_, _ = to.Write(f.data) // a network may lose a frame
	}
}
