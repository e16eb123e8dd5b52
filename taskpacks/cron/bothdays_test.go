package cron

import (
	"testing"
	"time"
)

func TestAmpersandMeansThatBothDaysMustFit(t *testing.T) {
	from := time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		expression, want string
		needsLevel3      bool
	}{
		{"0 9 13 * FRI", "2030-01-04", false},
		{"0 9 13 * &FRI", "2030-09-13", true},
		{"TZ=UTC 0 9 1-7 * &0,1", "2030-01-06", true},
		{"0 9 */2 * &5", "2030-01-11", true},
		{"0 9 29 2 &1", "2044-02-29", true},
	} {
		times, err := Parse(c.expression, "")
		if err != nil {
			t.Fatalf("%s: %v", c.expression, err)
		}
		if got := times.Next(from).Format(time.DateOnly); got != c.want || NeedsLevel3(c.expression) != c.needsLevel3 {
			t.Errorf("%s: got %s and level 3 %v, want %+v", c.expression, got, NeedsLevel3(c.expression), c)
		}
	}
	for _, expression := range []string{"0 9 13 * &", "0 9 13 * &&5", "0 9 &13 * 5", "0 9 30 2 &5"} {
		if _, err := Parse(expression, ""); err == nil {
			t.Errorf("%s: got no error", expression)
		}
	}
}
