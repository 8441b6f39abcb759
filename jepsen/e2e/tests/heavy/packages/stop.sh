# A member whose syncs hang must end after SIGTERM without the help of a supervisor, and must keep its data.
start member "$BIN/cairn"
eventually healthy 127.0.0.1:2379
"$BIN/cairnctl" put key value
start tracer strace -f -o calls -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=600s -p "$pid_member"
eventually grep attached tracer.log
if "$BIN/cairnctl" --command-timeout=1s put other value; then exit 1; fi

kill "$pid_member"
timeout 90 grep -m1 'has not stopped in time' < <(tail -f member.log)
# The tracer delays the end of the thread that it holds.
eventually grep 'exited with 1' calls
stop tracer
status=0
wait "$pid_member" || status=$?
[ $status = 1 ]

start member "$BIN/cairn"
eventually healthy 127.0.0.1:2379
[ "$("$BIN/cairnctl" get key --print-value-only)" = value ]
