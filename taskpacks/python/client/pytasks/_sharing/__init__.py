"""Lets the calls of a pool use the locks, queues, values and managers of their program.

    objects.py  says which objects can be shared, and gives them numbers
    remote.py   stands for such an object on a worker, and sends each operation to the program
    server.py   carries the operations out in the program
    files.py    finds the calls that rely on such objects to order their files

They meet at a mailbox of the cluster, so the program opens no port."""
