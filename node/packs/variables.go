package packs

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/python"
)

// Applications are imported with the variables of their pack. This file has what follows from that.

// ObserveEnv takes fsm.State.EnvIndex after the state has changed. If a variable is new, the applications that could
// not be imported are tried again at once. It does not block.
func (l *Loader) ObserveEnv(index uint64) {
	if l.envIndex.Swap(index) != index {
		notify(l.stateChanged)
	}
}

// pauseLeft returns how long it is until a release may be prepared again. mu is held.
func (l *Loader) pauseLeft(r *release, now time.Time) time.Duration {
	if r.isApplication && r.envIndex != l.envIndex.Load() {
		return 0
	}
	return r.nextTry.Sub(now)
}

// masker returns a function that hides the variables of a pack in a text.
func (l *Loader) masker(pack string) func(string) string {
	var values []string
	if l.cfg.Known != nil {
		for _, value := range l.cfg.Known(pack + ".") {
			values = append(append(values, value), strings.Split(value, "\n")...) // repr shows a line break as \n
		}
	}
	slices.SortFunc(values, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // one may contain another
	var pairs []string
	for _, value := range values {
		if len(value) >= taskpacks.MinMaskedSecret {
			pairs = append(pairs, value, "***", strings.ReplaceAll(value, `\`, `\\`), "***")
		}
	}
	return strings.NewReplacer(pairs...).Replace
}

// maskedError is an error from an import, without the values of variables.
type maskedError struct {
	text string
	err  error
}

func (e *maskedError) Error() string { return e.text }
func (e *maskedError) Unwrap() error { return e.err }

func maskError(err error, hide func(string) string) error {
	if imported, ok := errors.AsType[*python.ImportError](err); ok {
		imported.Message, imported.Traceback = hide(imported.Message), hide(imported.Traceback)
	}
	return &maskedError{hide(err.Error()), err}
}
