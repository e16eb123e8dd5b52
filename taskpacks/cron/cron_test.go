package cron

import (
	"strings"
	"testing"
	"time"
)

// TestNext checks when schedules are due, mostly around the start and end of daylight saving time. Each
// expected time is in UTC, followed by the local time.
func TestNext(t *testing.T) {
	const (
		berlinForward = "2026-03-28T12:00:00Z" // the clocks change from 02:00 to 03:00 on 2026-03-29, at 01:00 UTC
		berlinBack    = "2026-10-24T12:00:00Z" // and from 03:00 to 02:00 on 2026-10-25, at 01:00 UTC
	)
	for _, tt := range []struct {
		name, cron, zone, from string
		want                   []string
	}{
		{"UTC", "0 3 * * *", "", "2026-03-28T03:00:00Z", []string{"29T03:00 03:00", "30T03:00 03:00"}},
		{"skipped hour", "30 2 * * *", "Europe/Berlin", berlinForward, []string{"29T01:30 03:30", "30T00:30 02:30"}},
		{"repeated hour", "30 2 * * *", "Europe/Berlin", berlinBack, []string{"25T00:30 02:30", "26T01:30 02:30"}},
		{"before the skipped hour", "30 1 * * *", "Europe/Berlin", berlinForward, []string{"29T00:30 01:30", "29T23:30 01:30"}},
		{"after the skipped hour", "0 3 * * *", "Europe/Berlin", berlinForward, []string{"29T01:00 03:00", "30T01:00 03:00"}},
		{"after the repeated hour", "0 3 * * *", "Europe/Berlin", berlinBack, []string{"25T02:00 03:00", "26T02:00 03:00"}},
		{"twice in the skipped hour", "0,30 2 * * *", "Europe/Berlin", berlinForward,
			[]string{"29T01:00 03:00", "29T01:30 03:30", "30T00:00 02:00"}},
		{"twice in the repeated hour", "0,30 2 * * *", "Europe/Berlin", berlinBack,
			[]string{"25T00:00 02:00", "25T00:30 02:30", "26T01:00 02:00"}},
		{"a skipped time that another one replaces", "30 2,3 * * *", "Europe/Berlin", berlinForward,
			[]string{"29T01:30 03:30", "30T00:30 02:30"}},
		{"every hour, forward", "30 * * * *", "Europe/Berlin", "2026-03-29T00:00:00Z", []string{"29T00:30 01:30", "29T01:30 03:30"}},
		{"every hour, back", "30 * * * *", "Europe/Berlin", "2026-10-25T00:00:00Z",
			[]string{"25T00:30 02:30", "25T01:30 02:30", "25T02:30 03:30"}},
		{"from within the repeated hour", "45 2 * * *", "Europe/Berlin", "2026-10-25T01:15:00Z", []string{"26T01:45 02:45"}},
		{"from within the hour after the skipped one", "30 2 * * *", "Europe/Berlin", "2026-03-29T01:10:00Z", []string{"29T01:30 03:30"}},
		{"half an hour, forward", "15 2 * * *", "Australia/Lord_Howe", "2026-10-03T12:00:00Z", []string{"03T15:45 02:45", "04T15:15 02:15"}},
		{"half an hour, back", "45 1 * * *", "Australia/Lord_Howe", "2026-04-04T12:00:00Z", []string{"04T14:45 01:45", "05T15:15 01:45"}},
		{"no midnight", "0 0 * * *", "America/Santiago", "2026-09-05T12:00:00Z", []string{"06T04:00 01:00", "07T03:00 00:00"}},
		{"a skipped day", "0 12 * * *", "Pacific/Apia", "2011-12-29T12:00:00Z", []string{"29T22:00 12:00", "30T22:00 12:00", "31T22:00 12:00"}},
		{"day of the month or the week", "0 0 13 * 5", "", "2026-02-01T00:00:00Z", []string{"06T00:00 00:00", "13T00:00 00:00"}},
		{"last day", "0 0 L * *", "", "2026-02-01T00:00:00Z", []string{"28T00:00 00:00", "31T00:00 00:00"}},
		{"leap day", "0 0 29 2 *", "Europe/Berlin", "2026-02-01T00:00:00Z", []string{"28T23:00 00:00", "28T23:00 00:00"}},
		{"name", "@Daily", "Europe/Berlin", "2026-02-01T00:00:00Z", []string{"01T23:00 00:00"}},
		{"interval", "@every 90m", "Europe/Berlin", berlinForward, []string{"28T13:30 14:30", "28T15:00 16:00"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			times, err := Parse(tt.cron, tt.zone)
			if err != nil {
				t.Fatal(err)
			}
			at, err := time.Parse(time.RFC3339, tt.from)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for range tt.want {
				at = times.Next(at)
				got = append(got, at.UTC().Format("02T15:04 ")+at.In(times.zone).Format("15:04"))
			}
			if got, want := strings.Join(got, ", "), strings.Join(tt.want, ", "); got != want {
				t.Errorf("%s in %s is due at\n%s, want\n%s", tt.cron, tt.zone, got, want)
			}
		})
	}
}

// TestOnceADay checks that a daily schedule is due exactly once on each date, in time zones with all
// kinds of clock changes.
func TestOnceADay(t *testing.T) {
	for _, zone := range []string{
		"UTC", "Europe/Berlin", "America/New_York", "America/Santiago", "Australia/Lord_Howe", "Africa/Casablanca", "Asia/Gaza", "Pacific/Chatham",
	} {
		for _, cron := range []string{"0 0 * * *", "30 0 * * *", "30 1 * * *", "0 2 * * *", "30 2 * * *", "45 2 * * *", "0 3 * * *", "59 23 * * *"} {
			times, err := Parse(cron, zone)
			if err != nil {
				t.Fatal(err)
			}
			at := time.Date(2025, 12, 31, 23, 59, 0, 0, times.zone)
			for day := at.AddDate(0, 0, 1); day.Year() < 2029; day = day.AddDate(0, 0, 1) {
				if at = times.Next(at); at.In(times.zone).YearDay() != day.YearDay() {
					t.Errorf("%s in %s is due at %v, want a time on %s", cron, zone, at.In(times.zone), day.Format(time.DateOnly))
					break
				}
			}
		}
	}
}

// TestParseRefuses checks that errors say what to write instead.
func TestParseRefuses(t *testing.T) {
	for _, tt := range []struct{ cron, zone, want string }{
		{"0 25 * * *", "", `the hour (field 2) is "25", but must be 0 to 23`},
		{"61 * * * *", "", `the minute (field 1) is "61"`},
		{"0 3 * * FUNDAY", "", "the day of the week (field 5)"},
		{"0 3 0 * *", "", "the day of the month (field 3)"},
		{"0 0 3 * * *", "", "without seconds"},
		{"0 3", "", "2 fields"},
		{"", "", "0 fields"},
		{"0 0 30 2 *", "", "never"},
		{"@dayly", "", "@daily"},
		{"@manual", "", "@daily"},
		{"@every_aligned 5m", "", "@every 10m"},
		{"@every 0s", "", "@every 10m"},
		{"@every so often", "", "@every 12h"},
		{"TZ=Europe/Berlin 0 3 * * *", "UTC", "keep one"},
		{"CRON_TZ=Mars/Olympus 0 3 * * *", "", "no time zone"},
		{"MAILTO=ann 0 3 * * *", "", "only the timezone"},
		{"0 3 * * * /usr/bin/backup", "", "leave out the command"},
		{"@every 10:30", "", "10h30m or 10m30s"},
		{"@every P1M", "", "30d"},
		{"0 3 * * *", "Berlin", `no time zone "Berlin"`},
		{"0 3 * * *", "Local", `no time zone "Local"`},
	} {
		if _, err := Parse(tt.cron, tt.zone); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("Parse(%q, %q): %v, want an error with %q", tt.cron, tt.zone, err, tt.want)
		}
	}
}

func BenchmarkNext(b *testing.B) {
	at := time.Date(2026, 3, 28, 12, 0, 0, 0, time.UTC)
	for b.Loop() {
		times, err := Parse("30 2 * * *", "Europe/Berlin")
		if err != nil {
			b.Fatal(err)
		}
		times.Next(at)
	}
}

// TestRareDays checks a schedule that is due once in decades, and that a star in a list keeps the meaning that stored
// schedules rely on.
func TestRareDays(t *testing.T) {
	for _, tt := range []struct{ cron, from, want string }{
		{"0 0 29 2 */7", "2026-01-01", "2032-02-29"},
		{"0 0 29 2 */7", "2088-03-01", "2128-02-29"},
		{"0 0 1,* * 1", "2026-01-01", "2026-01-05"},
	} {
		for _, zone := range []string{"UTC", "Europe/Berlin"} {
			times, err := Parse(tt.cron, zone)
			if err != nil {
				t.Fatal(err)
			}
			from, _ := time.Parse(time.DateOnly, tt.from)
			if got := times.Next(from).In(times.zone).Format(time.DateTime); got != tt.want+" 00:00:00" {
				t.Errorf("%q in %s after %s: got %s, want %s", tt.cron, zone, tt.from, got, tt.want)
			}
		}
	}
	if _, err := Parse("6~15 * * * *", ""); err == nil || !strings.Contains(err.Error(), "no random values") {
		t.Errorf("a random minute: got %v, want advice", err)
	}
}
