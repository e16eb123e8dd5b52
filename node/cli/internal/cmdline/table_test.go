package cmdline

import (
	"fmt"
	"strings"
	"testing"
)

func TestTable(t *testing.T) {
	for _, test := range []struct {
		text, separator string
		csv, header     bool
		skipsBlank      bool
		want, says      string
	}{
		{text: "a, b c ,\r\n1,2,3\r\n", separator: ",", want: `[["a" "b c" ""] ["1" "2" "3"]]`},
		{text: "a  b", separator: " +", want: `[["a" "b"]]`},
		{text: "\ufeff\nx\ty\n1\t2\"\n", header: true, want: `[["1" "2\""]]`},
		{text: "\"a,\n\"\"b\",c\n", csv: true, want: `[["a,\n\"b" "c"]]`},
		{text: "a\t\"b\"", csv: true, separator: `\t`, want: `[["a" "b"]]`},
		{text: "\"a,b\",c", separator: ",", want: `[["\"a" "b\"" "c"]]`, says: "add --csv"},
		{text: "a,b\n\n", separator: ",", want: `[["a" "b"] [""]]`, says: "line 2 of standard input is blank"},
		{text: "a,b\n,", separator: ",", want: `[["a" "b"] ["" ""]]`, says: "only empty columns"},
		{text: "a,b\n,\n \n", csv: true, want: `[["a" "b"]]`, says: "ends with blank rows"},
		{text: "a,b\n\nc,d", csv: true, want: `[["a" "b"]]`, says: "line 2 of standard input is blank, but"},
		{text: "\t\na\tb\n\t\n\n1\t2", header: true, want: `[]`, says: "line 3 of standard input is blank, but"},
		{text: "a,b\n\n,\n1,2\n\n", csv: true, header: true, skipsBlank: true, want: `[["1" "2"]]`},
		{text: "a,b\n\"\",\n1,2", csv: true, header: true, want: `[["" ""] ["1" "2"]]`},
		{text: "\"a\n\nb\",c", csv: true, want: `[["a\n\nb" "c"]]`},
		{text: "a,b\nc", csv: true, want: `[["a" "b"] ["c"]]`, says: "line 2 of standard input has another number of columns"},
		{text: "a;b", csv: true, want: `[["a;b"]]`, says: "only one column"},
		{text: "a;b\r\n1,5;2\r\n", csv: true, header: true, want: `[]`, says: "add --colsep ';'"},
		{text: "a;b, net\r\n1;2,5\r\n3;4\r\n", csv: true, header: true, want: `[]`, says: "add --colsep ';'"},
		{text: "a;b, net\r\n1;2,5\r\n", csv: true, header: true, separator: ";", want: `[["1" "2,5"]]`},
		{text: "a;b,c\n1;2,3", csv: true, header: true, want: `[]`, says: "otherwise --colsep ','"},
		{text: "a;b,c\n1;2,3", csv: true, header: true, separator: ",", want: `[["1;2" "3"]]`},
		{text: "a;b,c\n1,2", csv: true, header: true, want: `[["1" "2"]]`},
		{text: "a,b\n1,2", header: true, want: `[]`, says: "add --colsep ','"},
		{text: "a|b\n1|2", header: true, want: `[]`, says: `add --colsep '\|'`},
		{text: "\"a,b\"\n1", csv: true, header: true, want: `[["1"]]`, says: "only one column"},
		{text: "sep=;\r\na;b\r\n1,5;2\r\n", csv: true, header: true, want: `[["1,5" "2"]]`},
		{text: "\ufeffa,b\r\nGröße,2\r\n", csv: true, header: true, want: `[["Größe" "2"]]`},
		{text: "\xff\xfea\x00\t\x00b\x00\r\x00\n\x00\xf6\x00\t\x00\x16\x04", header: true, want: `[["ö" "Ж"]]`},
		{text: "\xff\xfea\x00\t\x00b\x00", csv: true, header: true, want: `[]`, says: `add --colsep '\t'`},
		{text: "\xff\xfea\x00\n\x00b", header: true, want: `[]`, says: "line 2: the text is not valid UTF-16LE"},
		{text: "a,b\r\nGr\xf6\xdfe,2\r\n", csv: true, want: `[]`, says: "line 2 of standard input is not UTF-8"},
		{text: "a\tb\n\x93\xfa\x96\x7b\t2\n", header: true, want: `[]`, says: `save the sheet as "CSV UTF-8"`},
		{text: "\xc6;2\r\n", separator: ";", want: `[]`, says: "which code page"},
		{text: "\xf6.txt\t2\n", separator: `\t`, want: `[["\xf6.txt" "2"]]`, says: "get its bytes unchanged"},
		{text: "PK\x03\x04\x14\x00", csv: true, want: `[]`, says: "is a workbook"},
		{text: "\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1\x00", header: true, want: `[]`, says: "is a workbook"},
		{text: "a, b", csv: true, want: `[["a" " b"]]`, says: "spaces around"},
		{text: "title,,\na,b,c", csv: true, header: true, want: `[["a" "b" "c"]]`, says: "without a name"},
		{text: "a,\"b\nc,d", csv: true, want: `[]`, says: "line 1 of standard input: it is not CSV"},
		{text: strings.Repeat(",", MaxColumns), separator: ",", want: `[]`, says: "limit of 10000 columns"},
	} {
		table, err := NewTable(test.separator, test.csv, test.header)
		if err != nil {
			t.Fatal(err)
		}
		said, s := "", Source{File: "-"}
		r := Reader{Stdin: strings.NewReader(test.text), Table: table, SkipsBlank: test.skipsBlank,
			Warn: func(text string) { said += text }}
		if err := r.Read(&s); err != nil {
			said = err.Error()
		}
		if got := fmt.Sprintf("%q", s.Rows); got != test.want || !strings.Contains(said, test.says) || test.says == "" && said != "" {
			t.Errorf("%.40q: got %s and %q, want %s and %q", test.text, got, said, test.want, test.says)
		}
	}
}

func TestColumnNames(t *testing.T) {
	var said string
	o := Options{Sources: 2, Names: []string{"Sample ID", "no."}, Warn: func(text string) { said += text }}
	template, err := Parse([]string{"awk '{print}' {Sample ID/.} {no.} ${no} {typo}"}, o)
	if err != nil {
		t.Fatal(err)
	}
	got, _ := template.Command(1, []string{"d/a.b", "1.5"})
	if want := "awk '{print}' a 1.5 ${no} {typo}"; got != want || !strings.HasPrefix(said, "{typo} stays") {
		t.Errorf("got %q and %q, want %q and a warning about {typo}", got, said, want)
	}
}

// TestWrongColumnNames: a command is refused if its braces were meant as a column, and runs if they are its own.
func TestWrongColumnNames(t *testing.T) {
	for _, test := range []struct{ header, row, command, refused string }{
		{"Name,file", "", "./run {name}", "{name}"},
		{"Name,file", "", `./run "Dear {name}" > '{file}'`, "{name}"},
		{"Name,file", "", "./run {Name} {name/.}.txt", "{name/.}"},
		{"Sample ID,Größe", "", "./run '{sample_id}'", "{sample_id}"},
		{"Sample ID,Größe", "", "./run { GRÖßE }", "{ GRÖßE }"},
		{"Dose (mg),Printer", "", "./run {dose (mg)}", "{dose (mg)}"},
		{"Dose (mg),Printer", "", "awk 1 '{printer}'", "{printer}"},
		{"Host,file", "", "scp {file} ann@{host}:", "{host}"},
		{"name,file", "", "./run {file} {nmae}", "{nmae}"},
		{"name,file", "", "cp {name} {file} {target}", "{target}"},
		{"Report,", "Name,file", "./run '{name}'", "{name}"},
		{"", "name,file", "./run {name} {2}", "{name}"},

		{"name,file", "", "cat >{file} <<END\nDear {reader}\nEND", ""},
		{"", "a,b", "echo {name} {2}", ""},
		{"name,file", "", "grep '{target}' {file}", ""},
		{"Name,file", "", `echo {''name} '{''name}' "{""name}"`, ""},
		{"Name,file", "", "name=1; echo ${name} {file}", ""},
		{"Name,file", "", `python3 -c 'name = "{Name}"; print(f"{name}")'`, ""},
		{"ID,file", "", "jq '{id}' {file} > {1}.json", ""},
		{"Next,Print", "exit,x", "awk 'NR==1{next} {print} END { exit }'", ""},
		{"Name,file", "", "awk '{ name++ } {print $name}' {file}", ""},
		{"Name,file", "", `find {file} -exec ls {} \; ; { ls; }; echo {a,b} {#}`, ""},
		{"Name,file", "", "docker inspect --format {{.Name}} {file}", ""},
		{"URL,file", "", "curl -w %{url} {URL}", ""},
		{"id,file", "", "ls {file} | xargs -I{i} git diff @{u} HEAD^{tree} {i}", ""},
		{"sample,reads", "name,x", "cutadapt -o {sample}-{name}.fq {reads}", ""},
		{"names,file", "", "jq '{name}' {file}", ""},
		{"1,2", "1,2", "echo {2} {-1}", ""},
	} {
		o := Options{Sources: 2, FirstCells: strings.Split(test.row, ","), Warn: func(string) {}}
		if test.header != "" {
			o.Names = strings.Split(test.header, ",")
		}
		_, err := Parse([]string{test.command}, o)
		if (err == nil) != (test.refused == "") || err != nil && !strings.HasPrefix(err.Error(), test.refused+" is not a column") {
			t.Errorf("%s with the header %q: got %v, want to refuse %q", test.command, test.header, err, test.refused)
		}
	}
}
