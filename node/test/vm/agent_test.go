//go:build linux

package vm

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"time"
)

// agent is a connection to the QEMU guest agent, which runs commands in a guest.
type agent struct {
	conn  net.Conn
	lines *bufio.Reader
}

// dialAgent waits until the agent behind a Unix socket answers, or until ctx ends.
func dialAgent(ctx context.Context, socket string) (*agent, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	a := &agent{conn, bufio.NewReader(conn)}
	for ctx.Err() == nil {
		// The guest loses what it gets while it boots, and an earlier connection may have left answers.
		id := rand.Int32()
		if _, err := fmt.Fprintf(conn, `{"execute":"guest-sync","arguments":{"id":%d}}`+"\n", id); err != nil {
			conn.Close()
			return nil, err
		}
		conn.SetReadDeadline(time.Now().Add(3 * time.Second))
		for {
			line, err := a.lines.ReadBytes('\n')
			if err != nil {
				break
			}
			var answer struct{ Return int32 }
			if json.Unmarshal(line, &answer) == nil && answer.Return == id {
				return a, nil
			}
		}
	}
	conn.Close()
	return nil, fmt.Errorf("wait for the guest agent: %w", ctx.Err())
}

// call sends a command of the agent's protocol, and decodes what it returns into result.
func (a *agent) call(ctx context.Context, command string, arguments, result any) error {
	deadline, _ := ctx.Deadline()
	a.conn.SetDeadline(deadline)
	if err := json.NewEncoder(a.conn).Encode(map[string]any{"execute": command, "arguments": arguments}); err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	line, err := a.lines.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	answer := struct {
		Return any
		Error  *struct{ Desc string }
	}{Return: result}
	if err := json.Unmarshal(line, &answer); err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	if answer.Error != nil {
		return fmt.Errorf("%s: %s", command, answer.Error.Desc)
	}
	return nil
}

// run runs a bash script as root, and returns its output. The error says if the script failed.
func (a *agent) run(ctx context.Context, script string) (string, error) {
	var process struct {
		PID int `json:"pid"`
	}
	// The agent waits until the output is closed, so what the script leaves running must not inherit it.
	const wrapper = `out=$(mktemp -p /run); bash -c "$0" >"$out" 2>&1; code=$?; cat "$out"; rm "$out"; exit $code`
	arguments := map[string]any{"path": "/bin/sh", "arg": []string{"-c", wrapper, script}, "capture-output": true}
	if err := a.call(ctx, "guest-exec", arguments, &process); err != nil {
		return "", err
	}
	for poll := time.Tick(time.Second); ; {
		var status struct {
			Exited           bool
			Exitcode, Signal int
			Output           []byte `json:"out-data"`
		}
		switch err := a.call(ctx, "guest-exec-status", process, &status); {
		case err != nil:
			return "", err
		case status.Exitcode != 0 || status.Signal != 0:
			return string(status.Output), fmt.Errorf("exit status %d, signal %d", status.Exitcode, status.Signal)
		case status.Exited:
			return string(status.Output), nil
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-poll:
		}
	}
}
