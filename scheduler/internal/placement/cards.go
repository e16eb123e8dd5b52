package placement

import (
	"maps"
	"slices"

	"pytasks/fsm"
)

// A share of a GPU lies on one card, so sums do not tell what fits on a node with several. The node chooses the cards,
// and reports them in its heartbeats. For tasks that are newer than the last one, the leader assumes the fullest card
// with room. If that is wrong, the node hands the task back.

// wholeCard is one GPU in thousandths.
const wholeCard = 1000

// addShares counts n more reservations with these needs, if they have a share of a GPU. Copies of the worker keep theirs.
func (w *Worker) addShares(needs fsm.Amounts, n int) {
	if needs.GPUShare > 0 && n != 0 {
		shares := map[int64]int{}
		maps.Copy(shares, w.shares)
		count(shares, needs.GPUShare, n)
		w.shares = shares
	}
}

// freeCards returns how many cards are free, and the largest free part of any other.
func (w *Worker) freeCards() (whole, share int64) {
	free := slices.Repeat([]int64{wholeCard}, int(min(w.Capacity.GPUs, fsm.MaxGPUs)))
	unplaced := map[int64]int{wholeCard: int(w.Used.GPUs)}
	maps.Copy(unplaced, w.shares)
	// If a task has ended since the heartbeat, it is safer to assume that it was on a card of other people.
	for _, taken := range []bool{false, true} {
		for i, card := range w.cards[:min(len(w.cards), len(free))] {
			if card.Taken != taken {
				continue
			}
			for _, held := range card.Held {
				if unplaced[int64(held)] > 0 {
					unplaced[int64(held)]--
					free[i] -= int64(held)
				}
			}
			if taken {
				free[i] = 0
			}
		}
	}
	for _, size := range slices.Backward(slices.Sorted(maps.Keys(unplaced))) {
		for range unplaced[size] {
			slices.Sort(free)
			i, _ := slices.BinarySearch(free, size)
			if i == len(free) {
				return 0, 0
			}
			free[i] -= size
		}
	}
	for _, left := range free {
		whole, share = whole+left/wholeCard, max(share, left%wholeCard)
	}
	return whole, share
}

// sharesAreInTheWay reports whether the worker has shares of GPUs, and no card with room for these needs. Unlike
// whole cards, that does not change just because tasks end: the next share takes the place.
func (w *Worker) sharesAreInTheWay(needs fsm.Amounts) bool {
	return len(w.shares) > 0 && needs.MilliGPUs() > max(0, w.free().MilliGPUs())
}

// fillsCard reports whether a task would join other shares on a card, so that whole cards stay free.
func (w *Worker) fillsCard(needs fsm.Amounts) bool {
	if needs.GPUShare == 0 || len(w.shares) == 0 {
		return false
	}
	free := w.free()
	return needs.FitsIn(free) && needs.GPUShare <= free.GPUShare
}
