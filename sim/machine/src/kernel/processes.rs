//! Starts, replaces and ends processes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use cairn_core::rng::Rng;
use futures::channel::mpsc::UnboundedSender;
use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;

use super::paths::Place;
use super::{Caller, Kernel, Kind, Outcome, Process, Return, Timer, Trigger};
use crate::program::{Exit, Output, Program};
use crate::tracee::Tracee;

/// The exit code of a Go program after a panic.
const GO_PANIC: i32 = 2;

impl Kernel {
    pub(crate) fn start_process(&mut self, mut program: Program, output: UnboundedSender<Output>) -> u64 {
        let id = self.next_id();
        let mut working_directory = String::new();
        let mut profile_directory = None;
        let name = if let Some(host) = &mut self.host {
            working_directory.clone_from(&host.working_directory);
            let name = program.path.clone();
            program.path = Path::new(&working_directory).join(&name);
            host.reveal(&program);
            name
        } else {
            let profile = program.env.iter().find(|(name, _)| name == "LLVM_PROFILE_FILE");
            profile_directory = profile.and_then(|(_, path)| Some(Path::new(path).parent()?.to_owned()));
            // The directory does not exist on this machine.
            program.path.file_name().unwrap_or_default().into()
        };
        let tracee = match Tracee::launch(&program, &name.to_string_lossy(), Rng::new(self.rng.next_u64())) {
            Ok(tracee) => tracee,
            Err(reason) => {
                let _ = output.unbounded_send(Output::Exited(Exit::NotStarted(reason)));
                return id;
            }
        };
        self.add_thread(id, tracee.pid, 0);
        let process = Process {
            program,
            tracee,
            output,
            working_directory,
            profile_directory,
            descriptors: BTreeMap::new(),
            closed_on_exec: BTreeSet::new(),
            mappings: Vec::new(),
            restarting_signals: BTreeSet::new(),
            pending_signals: Vec::new(),
            kill_after: None,
            alarm: Timer::default(),
        };
        self.processes.insert(id, process);
        let standard = [
            // The simulation is the peer of the standard input, which therefore never ends.
            (Kind::Pipe { unread: VecDeque::new(), peer: Some(0) }, libc::O_RDONLY),
            (Kind::Output(Output::Stdout), libc::O_WRONLY),
            (Kind::Output(Output::Stderr), libc::O_WRONLY),
        ];
        for (kind, flags) in standard {
            let object = self.add_object(kind, flags);
            self.attach(id, object, 0, 0);
        }
        id
    }

    /// Replaces the process's program. A machine without the host's files has only that program, whatever the path is.
    pub(super) fn execve(&mut self, caller: Caller, path: u64, args: u64, env: u64) -> Return {
        let mut program = self.process(caller.process).program.clone();
        if self.host.is_some() {
            let at = (libc::AT_FDCWD as u64, path);
            self.access(caller, at, libc::X_OK)?;
            let Place::Host(path) = self.locate(caller, at, true)? else {
                return Err(Outcome::Unsupported("executing a file that the host does not have".to_owned()));
            };
            program.path = path.into();
        }
        let argv = caller.memory.strings(args)?;
        let (name, args) = argv.split_first().ok_or(Errno::EINVAL)?;
        program.args = args.to_vec();
        let env = caller.memory.strings(env)?;
        let env = env.iter().filter_map(|text| text.split_once('='));
        program.env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let tracee = match Tracee::launch(&program, name, Rng::new(self.rng.next_u64())) {
            Ok(tracee) => tracee,
            Err(reason) => return self.exit(caller, Exit::NotStarted(reason)),
        };
        self.remove_threads(caller.process);
        self.add_thread(caller.process, tracee.pid, 0);
        for descriptor in self.process(caller.process).closed_on_exec.clone() {
            self.close(caller, descriptor as u64)?;
        }
        let process = self.process(caller.process);
        process.program = program;
        process.tracee = tracee;
        process.mappings.clear();
        process.restarting_signals.clear();
        let _ = process.output.unbounded_send(Output::Restarted);
        Err(Outcome::Gone)
    }

    pub(crate) fn end_process(&mut self, id: u64, exit: Exit) {
        let Some(process) = self.processes.remove(&id) else { return };
        self.remove_threads(id);
        process.descriptors.values().for_each(|object| self.release(*object));
        let _ = process.output.unbounded_send(Output::Exited(exit));
    }

    fn remove_threads(&mut self, process: u64) {
        for (_, thread) in self.threads.extract_if(.., |_, thread| thread.process == process) {
            thread.waker.wake();
        }
    }

    pub(super) fn exit(&mut self, caller: Caller, exit: Exit) -> Return {
        self.end_process(caller.process, exit);
        Err(Outcome::Gone)
    }

    pub(super) fn exit_group(&mut self, caller: Caller, code: i32) -> Return {
        // Go turns a fault into a panic, prints the stack, and exits. Java handles faults in every run, but not SIGURG.
        let tracee = &self.process(caller.process).tracee;
        let is_go_panic = || code == GO_PANIC && tracee.disposition(tracee.pid, Signal::SIGURG).is_caught;
        let fault = tracee.handled_fault.filter(|_| is_go_panic());
        self.exit(caller, fault.map_or(Exit::Code(code & 0xff), Exit::by_signal))
    }

    pub(crate) fn is_running(&self, process: u64) -> bool {
        self.processes.contains_key(&process)
    }

    pub(crate) fn kill_after(&mut self, id: u64, operations: Option<(Trigger, u64)>) {
        self.processes.entry(id).and_modify(|process| process.kill_after = operations);
    }

    /// Counts an operation, or kills the caller before it.
    pub(super) fn count(&mut self, caller: Caller, kinds: &[Trigger]) -> Return {
        match self.process(caller.process).kill_after.as_mut().filter(|(kind, _)| kinds.contains(kind)) {
            Some((_, 0)) => return self.exit(caller, Exit::Killed),
            Some((_, left)) => *left -= 1,
            None => {}
        }
        Ok(0)
    }
}
