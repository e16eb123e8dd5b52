pytasks run probe.main.write_file text=hello >file.id
pytasks task watch "$(cat file.id)"
expect_file
echo 'a task returns a File, and the command line saves it'
