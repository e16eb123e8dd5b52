package forms

import (
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// grammar is a part of testdata/forms.json. Durations and times are in seconds, booleans are 1 and 0,
// and local times are those of Berlin.
type grammar struct {
	Values map[string]json.Number
	Errors map[string]string // a part of the message
}

func readTable(t testing.TB) (table map[string]grammar, berlin *time.Location) {
	text, err := os.ReadFile("testdata/forms.json")
	if err == nil {
		err = json.Unmarshal(text, &table)
	}
	if err == nil {
		berlin, err = time.LoadLocation("Europe/Berlin")
	}
	if err != nil {
		t.Fatal(err)
	}
	return table, berlin
}

func TestSharedTable(t *testing.T) {
	table, berlin := readTable(t)
	seconds := func(at time.Time) float64 { return float64(at.UnixMilli()) / 1000 }
	for name, parse := range map[string]func(string) (float64, error){
		"duration": func(text string) (float64, error) { d, err := Duration(text); return d.Seconds(), err },
		"size":     func(text string) (float64, error) { n, err := Size(text); return float64(n), err },
		"time":     func(text string) (float64, error) { at, err := Time(text, berlin); return seconds(at), err },
		"cpu":      CPU,
		"moment": func(text string) (float64, error) {
			m, err := ParseMoment(text, berlin)
			return map[bool]float64{true: seconds(m.Time), false: m.Duration.Seconds()}[m.IsTime], err
		},
		"bool": func(text string) (float64, error) { on, err := Bool(text); return map[bool]float64{true: 1}[on], err },
	} {
		if len(table[name].Values) == 0 {
			t.Errorf("the table has no values for %s", name)
		}
		for text, number := range table[name].Values {
			want, _ := number.Float64()
			if got, err := parse(text); err != nil || got != want {
				t.Errorf("%s %q: got %v, %v, want %v", name, text, got, err, want)
			}
		}
		for text, want := range table[name].Errors {
			if got, err := parse(text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s %q: got %v, %v, want an error with %q", name, text, got, err, want)
			}
		}
	}
}

func TestTimeNeedsZone(t *testing.T) {
	if got, err := Time("2026-01-02 03:04", nil); err == nil || !strings.Contains(err.Error(), "2026-01-02T03:04:00Z") {
		t.Errorf("got %v, %v, want an error that shows the time with Z", got, err)
	}
}

func TestPortableAge(t *testing.T) {
	for text, want := range map[string]string{"False": "false", "on": "true", "0": "false", "1": "1", "7d": "7d", "1w": "168h"} {
		if got, err := PortableAge(text); err != nil || got != want {
			t.Errorf("%q: got %q, %v, want %q", text, got, err, want)
		}
	}
}

// level2Duration returns the seconds of a text as the API of cluster level 2 reads it.
func level2Duration(text string) (float64, bool) {
	days, isDays := strings.CutSuffix(text, "d")
	if n, err := strconv.ParseFloat(days, 64); err == nil {
		if isDays {
			n *= 86400
		}
		return n, n >= 0 && n < 6e8
	}
	d, err := time.ParseDuration(text)
	return d.Seconds(), err == nil
}

// FuzzForms checks that released spellings keep their values, and that rewriting a text does not
// change its value.
func FuzzForms(f *testing.F) {
	table, berlin := readTable(f)
	for _, g := range table {
		for text := range g.Values {
			f.Add(text)
		}
	}
	f.Add("0x1p4d")
	f.Fuzz(func(t *testing.T, text string) {
		near := func(d time.Duration, seconds float64) bool {
			return (d - time.Duration(seconds*1e9)).Abs() < 10*time.Microsecond
		}
		d, err := Duration(text)
		if want, ok := level2Duration(text); ok && len(text) <= maxLength && (err != nil || !near(d, want)) {
			t.Errorf("Duration(%q): got %v, %v, want %v s", text, d, err, want)
		}
		if portable, err := PortableDuration(text); err == nil && d >= 0 && d.Seconds() < 5e8 {
			if got, ok := level2Duration(portable); !ok || !near(d, got) {
				t.Errorf("PortableDuration(%q): got %q, want %v", text, portable, d)
			}
		}
		if want, err := Size(text); err == nil {
			portable, _ := PortableSize(text)
			if got, err := Size(portable); err != nil || got != want {
				t.Errorf("PortableSize(%q): got %q, want %d", text, portable, want)
			}
		}
		if want, err := Time(text, berlin); err == nil && want.UTC().Year() > 0 {
			portable, _ := PortableTime(text, berlin)
			if got, err := time.Parse(time.RFC3339, portable); err != nil || !got.Equal(want) {
				t.Errorf("PortableTime(%q): got %q, want %v", text, portable, want)
			}
		}
	})
}
