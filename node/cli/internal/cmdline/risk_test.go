package cmdline

import "testing"

func warningFor(t *testing.T, text, arg string) string {
	t.Helper()
	template := mustParse(t, Options{}, text)
	if _, err := template.Command(1, []string{arg}); err != nil {
		return err.Error()
	}
	return template.CodeWarning(1, []string{arg})
}

func TestArgumentMayRun(t *testing.T) {
	const sub = "$(date)"
	for _, test := range [][2]string{
		{`python3 -c 'print("{}")'`, `", 1 + 1, "`}, {`python3 -c "print('{}')"`, "it's"}, {`python3 -c 'print({})'`, "2*3"},
		{`python3 -c 'print(f"{}")'`, "{2+3}"}, {`python3 -c 'os.system("cat {}")'`, "a & date"},
		{`perl -e 'print "{}"'`, "@{[ 1 ]}"}, {`perl -e 'print {}'`, "system('date')"}, {`ruby -e 'puts {}'`, "2*3"},
		{`awk 'BEGIN { print {} }'`, "1 2"}, {`awk /{}/ f`, "a/{print 1}/b"}, {`sed s/a/{}/ f`, "date/e;s/a/b"},
		{`sqlite3 db "select * from t where a = '{}'"`, "x' or 'a"}, {`novel --run='say({})'`, "a b"},
		{`flock lock -c 'cat {}'`, "a b"}, {`su -c 'cat {}' ann`, sub}, {`su ann --command='cat {}'`, "a b"},
		{`ssh host cat {}`, "a & date"}, {`ssh host tool`, sub}, {`timeout 5 watch cat`, "a; date"},
		{`ssh host sh -c 'cat {}'`, sub}, {`sh -c 'python3 -c "print({})"'`, "2*3"},
		{`echo echo {} | bash`, "a & date"}, {`echo {} | xargs -I@ sh -c 'cat @'`, sub}, {`echo {} | xargs sh -c`, sub},
		{`find {} -exec sh -c 'cat {''}' \;`, sub}, {`find . -exec sh -c 'perl -e "print {}"' \;`, "2*3"},
		{`printf 'print(%s)\n' {} | tr a b | python3`, "2*3"}, {`sh -c 'echo cat {}' | sh`, sub},
		{`echo cat {} >job.sh; sh job.sh`, sub}, {`echo cat {} >job; chmod +x job; ./job`, sub},
		{`echo cat {} | tee job; sh job`, sub}, {`bash <(echo cat {})`, sub}, {`. <(echo cat {})`, sub},
		{"python3 <<END\nprint('{}')\nEND", "it's"}, {"cat <<END | sh\ncat {}\nEND", "a b"}, {`bc <<<"1 + {}"`, "2*3"},
		{`f={}; eval "cat $f"`, sub}, {`f={}; g=$f; perl -e "print '$g'"`, "'.(1+2).'"}, {`c="cat {}"; sh -c "$c"`, sub},
		{`f={}; sh -c "cat $f"`, sub}, {`for f in {}; do eval cat $f; done`, sub}, {`a=({}); eval "cat ${a[0]}"`, sub},
		{`n={}; echo $((n + 1))`, "2*3"}, {`n={}; echo $(($n))`, "a[$(date)]"}, {`n={}; [[ $n -gt 1 ]]`, "2*3"},
		{`declare -i n={}`, "a[$(date)]"}, {`echo $(( $(echo {}) ))`, "2*3"},
		{`python3 -c "print('$(basename {})')"`, "', 1 + 2, '"}, {`sh -c 'eval "cat $1"' sh {}`, sub},
		{`sh < <(echo cat {})`, sub}, {`env -S 'cat {}'`, "a b"}, {`lua -e x={}`, "2*3"}, {`read {}`, "a[$(date)]"},
		{`python3 -c {}`, "print(1)"}, {`python3.11 -u -c`, "print(1)"}, {`perl -ne {} f`, "print 1"}, {`awk {} f`, "{print}"},
		{`f() { eval "cat $1"; }; f {}`, sub}, {`echo {} | while read f; do eval cat $f; done`, sub},
	} {
		if warningFor(t, test[0], test[1]) == "" {
			t.Errorf("%s with %q: got no warning", test[0], test[1])
		}
		if got := warningFor(t, test[0], "12"); got != "" {
			t.Errorf("%s with a number: got %q", test[0], got)
		}
	}
}

func TestOrdinaryUseIsQuiet(t *testing.T) {
	names := []string{"a.txt", "data/my file.csv", "größe 1,5.txt", "report (2).pdf", "x[1].c"}
	odd := append([]string{"Ann's talk.mp4", "R&D.txt", "https://host/a?b=1&c=2"}, names...)
	for values, commands := range map[*[]string][]string{
		&names: {
			`python3 -c 'print(open("{}").read())'`, `Rscript -e "read.csv('{}')"`, `./tool sort {}`,
			`sqlite3 db ".import '{}' t"`,
		},
		&odd: {
			`convert {} -resize 50% small/{/.}.png`, `./tool align {} --out=out/{/.}/x.bam`, `timeout 5 nice gzip {}`,
			`sed s/NAME/{/.}/ template`, `convert {} -label "File: {/}" out.png`, `cat {} | ./tool | sort >{.}.out`,
			`echo "start {}" >>log; ./tool {} >>log`, `awk -v name={} '{ print name, $1 }' {}`, `echo {} | ./tool`,
			`echo "file {}" >&2; ./tool {}`,
			`./tool --out="$(dirname {})/x"`, `f={}; ./tool "$f" "${f%.*}.out"`, `./tool "my results/{/}"`,
			`n=$(wc -l <{}); echo $((n * 2))`, `echo $(($(stat -c %s {}) / 4))`,
		},
		&awkward: {
			`gzip -9`, `env X={} ./tool`, `./tool -v {} {.}.out`, `curl -O`, `echo "Working on {} (step 1)"; grep -c 'a b' {}`,
			`echo "{}: $(wc -l <{})" | tee -a log`, `python3 run.py --in={}`, `python3 -c 'print(sys.argv[1])' {}`,
			`X={} python3 -c 'print(os.environ["X"])'`, `X={} flock lock -c 'cat "$X"'`, `sh -c 'cat {}'`,
			`sh -c 'cat "$1"' sh {}`, `f={}; cp "$f" "$f.bak"`, "cat >f <<END\nname = {}\nEND", `sh -c {}`,
			`python3 run.py -c {}`, `awk -f prog.awk {}`,
		},
	} {
		for _, text := range commands {
			for _, value := range *values {
				if got := warningFor(t, text, value); got != "" {
					t.Errorf("%s with %q: got %q", text, value, got)
				}
			}
		}
	}
}
