// Package test is a pack for trying out a cluster. Its tasks add, fail, wait and echo.
package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"time"

	"pytasks/taskpacks"
)

// Pack is the pack "test".
var Pack = taskpacks.Pack{Name: "test", Version: "1.0", Funcs: []taskpacks.Func{
	define("test.main.add", add, taskpacks.Doc("The sum x + y, exact at any size.")),
	define("test.main.subtract", subtract, taskpacks.Doc("The difference x - y, exact at any size.")),
	define("test.main.hypot", hypot,
		taskpacks.Doc("The length of the hypotenuse of a right triangle with the legs x and y.")),
	define("test.main.myProtectedTask", add, taskpacks.Protected(),
		taskpacks.Doc("The sum x + y. Callers need a token.")),
	define("test.main.sleep", sleep, taskpacks.Doc("Waits for this many seconds and returns the number.")),
	define("test.main.fail", fail, taskpacks.Doc("Fails with this message in every attempt.")),
	define("test.main.echo", echo, taskpacks.Doc("Returns the value unchanged.")),
}}

// define adds what all tasks of the pack have in common.
func define[A, R any](name string, fn func(context.Context, A) (R, error), options ...taskpacks.Option) taskpacks.Func {
	return taskpacks.Define(name, fn, append(options, taskpacks.ReadsNoFiles())...)
}

type integers struct {
	X big.Int `json:"x"`
	Y big.Int `json:"y"`
}

func add(_ context.Context, in integers) (*big.Int, error) {
	return in.X.Add(&in.X, &in.Y), nil
}

func subtract(_ context.Context, in integers) (*big.Int, error) {
	return in.X.Sub(&in.X, &in.Y), nil
}

type legs struct {
	X float64 `json:"x"`
	Y float64 `json:"y"`
}

func hypot(_ context.Context, in legs) (float64, error) {
	return math.Hypot(in.X, in.Y), nil
}

type pause struct {
	Seconds float64 `json:"seconds"`
}

// longestSleep is the longest time.Duration, in whole seconds.
const longestSleep = float64(math.MaxInt64 / int64(time.Second))

func sleep(ctx context.Context, in pause) (float64, error) {
	if in.Seconds < 0 || in.Seconds > longestSleep {
		return 0, taskpacks.Permanent(fmt.Errorf("cannot sleep %v seconds: use 0 to %.0f", in.Seconds, longestSleep))
	}
	select {
	case <-time.After(time.Duration(in.Seconds * float64(time.Second))):
		return in.Seconds, nil
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

type complaint struct {
	Message string `json:"message"`
}

func fail(_ context.Context, in complaint) (any, error) {
	return nil, errors.New(in.Message)
}

type anything struct {
	Value json.RawMessage `json:"value"`
}

func echo(_ context.Context, in anything) (json.RawMessage, error) {
	return in.Value, nil
}
