package executor

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks/machine"
)

// onCards starts a task of a release with thousandths of GPUs, and checks which cards it gets. "" means that it waits.
func (h *harness) onCards(number byte, release string, size uint32, want string) *fsm.Task {
	h.t.Helper()
	task := needing(number, "blocks", &fsm.Resources{CpuMilli: 1, Gpus: size / 1000, GpuShare: size % 1000})
	task.Release = release
	h.assign(task)
	synctest.Wait()
	got := ""
	h.locked(func() {
		for _, call := range h.calls {
			if call.ID == task.ID() {
				got = strings.Join(call.GPUs, ",")
			}
		}
	})
	if got != want {
		h.t.Errorf("task %d has the cards %q, want %q", number, got, want)
	}
	return task
}

func TestShares(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 3}, func(t *testing.T, h *harness) {
		h.onCards(1, "a", 600, "0")
		h.onCards(2, "a", 700, "1")
		h.onCards(3, "a", 200, "1")
		h.onCards(4, "a", 1000, "2")
		h.onCards(5, "a", 500, "") // 0.4 and 0.1 are free
		var held [][]uint32
		for _, card := range h.Cards() {
			held = append(held, card.Held)
		}
		if got, want := fmt.Sprint(held), "[[600] [700 200] [1000]]"; got != want {
			t.Errorf("the leader hears %s, want %s", got, want)
		}
	})
}

func TestCardsWithIdleWorkers(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 3}, func(t *testing.T, h *harness) {
		for i, step := range []struct{ release, card string }{
			{"a", "0"}, {"b", "1"}, {"c", "2"}, {"b", "1"}, {"a", "0"}, {"d", "2"}, {"b", "1"}, {"c", "0"},
		} {
			h.revoke(h.onCards(byte(i+1), step.release, 1000, step.card))
			time.Sleep(time.Second)
		}
		h.SetCards([]machine.Card{{Name: "0"}, {Name: "1", Own: 1000}, {Name: "2", Own: 1000}})
		h.onCards(9, "e", 1000, "0") // its worker has ended
	})
}

func TestCardsOfOtherPeople(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 2}, func(t *testing.T, h *harness) {
		h.onCards(1, "a", 250, "0")
		h.SetCards([]machine.Card{{Name: "0", Taken: true}, {Name: "1"}})
		h.onCards(2, "a", 500, "1")
		h.onCards(3, "a", 750, "")
		if taken, cards := h.Taken().GPUs, h.Cards(); taken != 1 || !cards[0].Taken || cards[1].Taken {
			t.Errorf("the leader hears of %d cards, %v; want the first", taken, cards)
		}
		h.SetCards([]machine.Card{{Name: "0"}, {Name: "1"}})
		h.wantStarted("bcd")
	})
}

func TestExclusiveCard(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 1}, func(t *testing.T, h *harness) {
		h.SetCards([]machine.Card{{Name: "0", Exclusive: true}})
		first := h.onCards(1, "a", 250, "0")
		h.onCards(2, "a", 250, "")
		if cards := h.Cards(); len(cards) != 1 || !cards[0].Taken || h.Taken().GPUs != 0 {
			t.Errorf("the leader hears %v and %v, want a full card that no other people use", cards, h.Taken())
		}
		h.revoke(first)
		h.wantStarted("bc")
		h.locked(func() {
			if share := h.calls[1].GPUShare; share != 0 {
				t.Errorf("the call has the share %v, want the whole card, so that idle workers end", share)
			}
		})
	})
}
