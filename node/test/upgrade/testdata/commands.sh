# Uses the command line as scripts written for release 2257499 do, and checks the answers.
# TESTDATA is the folder of this file.

test "$(pytasks run test.main.add x=1 y=2 --wait)" = 3
test "$(pytasks run "$TESTDATA/triple.py" x=14 --wait)" = 42

id=$(pytasks run test.main.echo value=hello --tag shell)
test "$(pytasks task get "$id" --wait --json | grep -c '"result": *"hello"')" = 1
pytasks task ls --tag shell --json | grep "$id"
pytasks events --since 1h --no-follow --tag shell --status SUCCESS --json | grep "$id"
pytasks task rm "$id"

status=0
pytasks run test.main.fail message=unlucky --wait 2>error.txt || status=$?
test $status = 1
grep unlucky error.txt
pytasks task failures | grep unlucky

pytasks pack install "$TESTDATA/ledger"
echo sesame | pytasks env set BANK_KEY --pack ledger
test "$(pytasks run ledger.main.bank_key --wait)" = '"sesame"'
echo hello >letter.txt
id=$(pytasks run ledger.main.shout text=@letter.txt)
pytasks task get "$id" --wait
pytasks task files "$id" --save out
test "$(cat out/loud.txt)" = HELLO

echo '{"name": "shell", "steps": [{"name": "sum", "type": "test.main.add", "args": {"x": 20, "y": 22}}]}' >flow.json
pytasks workflow run flow.json --wait | grep 'sum .*SUCCESS .*42'
pytasks schedule set shell @yearly test.main.add x=2 y=3
test "$(pytasks schedule run shell --wait)" = 5
pytasks node ls | grep dev
