make_native
expect "$(call native/native.py 'text=<b>')" "$escaped"
echo "a script imports the C extension of $(ls native/wheels)"
