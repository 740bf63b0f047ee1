//! Lists, supervises and stops processes.
//!
//! Windows does not reparent orphans. A supervised program runs in a job object instead, and every member of the job
//! whose parent has exited is reported as a child of this process.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroI32;
use std::os::windows::io::{AsHandle as _, AsRawHandle as _, HandleOrInvalid, OwnedHandle};
use std::os::windows::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;

use parking_lot::Mutex;
use windows_sys::Win32::Foundation::WAIT_OBJECT_0;
use windows_sys::Win32::System::Diagnostics::ToolHelp::{
    CreateToolhelp32Snapshot, PROCESSENTRY32W, Process32FirstW, Process32NextW, TH32CS_SNAPPROCESS,
};
use windows_sys::Win32::System::Threading::{
    CREATE_NEW_PROCESS_GROUP, CREATE_SUSPENDED, GetExitCodeProcess, OpenProcess,
    PROCESS_QUERY_LIMITED_INFORMATION, PROCESS_SYNCHRONIZE, PROCESS_TERMINATE, TerminateProcess,
    WaitForSingleObject,
};

use super::job::{JobObject, TERMINATED_EXIT_CODE, owned};
use super::signals::console_event_count;
use super::{Signal, check, size_u32, unavailable};
use crate::platform::{ProcessContext, ProcessInfo, SharedNamespaces};

pub const CAN_ADOPT_ORPHANS: bool = true;

/// The job of the program that [`spawn_supervised`] has started.
static SUPERVISED_JOB: OnceLock<JobObject> = OnceLock::new();
/// The members of that job that [`reap_child`] waits for. An open handle also keeps a process id from being reused.
static CHILDREN: Mutex<BTreeMap<Pid, OwnedHandle>> = Mutex::new(BTreeMap::new());

/// A process id, with the methods of its Unix counterpart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pid(NonZeroI32);

impl Pid {
    #[must_use]
    pub fn from_raw(id: i32) -> Option<Self> {
        NonZeroI32::new(id).map(Self)
    }

    #[must_use]
    pub const fn as_raw_nonzero(self) -> NonZeroI32 {
        self.0
    }

    const fn id(self) -> u32 {
        self.0.get().cast_unsigned()
    }
}

#[must_use]
pub fn own_pid() -> Pid {
    pid_of(std::process::id()).expect("only the idle process has id 0")
}

#[must_use]
pub fn pid_of(id: u32) -> Option<Pid> {
    Pid::from_raw(id.cast_signed())
}

/// Windows has no numeric users, so every process is reported as user 0.
#[must_use]
pub const fn effective_user() -> u32 {
    0
}

/// Windows cannot ask a single process to stop. However, the console delivers Ctrl-C to all of its processes, so the
/// stop signal that follows the first console event has already arrived. Any other stop signal terminates the process.
pub fn signal_process(pid: Pid, signal: Signal) -> io::Result<()> {
    match signal {
        Signal::INT | Signal::TERM if console_event_count() == 1 => Ok(()),
        Signal::INT | Signal::TERM | Signal::KILL => {
            let process = open_process(pid, PROCESS_TERMINATE)?;
            // SAFETY: the handle is open.
            check(unsafe { TerminateProcess(process.as_raw_handle(), TERMINATED_EXIT_CODE) })
        }
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

pub fn in_new_process_group(command: &mut Command) -> &mut Command {
    command.creation_flags(CREATE_NEW_PROCESS_GROUP)
}

/// Has no effect. The settings that name a user are rejected on Windows.
pub const fn run_as(command: &mut Command, _user: u32, _group: u32) -> &mut Command {
    command
}

pub fn replace_process(_command: &mut Command) -> io::Error {
    unavailable("calls that replace a process")
}

#[must_use]
pub const fn terminating_signal(_status: ExitStatus) -> Option<i32> {
    None
}

pub fn adopt_orphans() -> io::Result<()> {
    let job = JobObject::new()?;
    job.terminate_on_exit()?;
    // If a job exists already, that job remains in use.
    let _ = SUPERVISED_JOB.set(job);
    Ok(())
}

pub fn spawn_supervised(command: &mut Command) -> io::Result<Pid> {
    let job = SUPERVISED_JOB.get();
    let job = job.ok_or_else(|| io::Error::other("no job object could be created"))?;
    let mut child = command.creation_flags(CREATE_SUSPENDED).spawn()?;
    let handle = child.as_handle().try_clone_to_owned().and_then(|handle| {
        job.add_and_resume(handle.as_raw_handle(), child.id())?;
        Ok(handle)
    });
    let handle = handle.inspect_err(|_| drop(child.kill()))?;
    let pid = pid_of(child.id()).ok_or(io::ErrorKind::InvalidData)?;
    CHILDREN.lock().insert(pid, handle);
    Ok(pid)
}

#[must_use]
pub fn reap_child() -> Option<(Pid, ExitStatus)> {
    let mut children = CHILDREN.lock();
    let mut exited = children.extract_if(.., |_, process| has_exited(process));
    let (pid, process) = exited.next()?;
    let mut code = TERMINATED_EXIT_CODE;
    // SAFETY: the handle is open, and `code` is valid for writing.
    unsafe { GetExitCodeProcess(process.as_raw_handle(), &raw mut code) };
    Some((pid, ExitStatus::from_raw(code)))
}

/// Lists only the members of the supervised job. The parent ids of other processes are unreliable, because Windows
/// reuses the id of a parent that has exited.
#[must_use]
pub fn list_processes() -> Vec<ProcessInfo> {
    let Some(job) = SUPERVISED_JOB.get() else {
        return Vec::new();
    };
    let with_handle = |process: ProcessInfo| {
        let access = PROCESS_QUERY_LIMITED_INFORMATION | PROCESS_SYNCHRONIZE;
        let handle = open_process(process.pid, access).ok()?;
        (job.contains(&handle) && !has_exited(&handle)).then_some((process, handle))
    };
    let members: Vec<_> = all_processes().filter_map(with_handle).collect();
    let pids: Vec<Pid> = members.iter().map(|(process, _)| process.pid).collect();
    let mut children = CHILDREN.lock();
    let adopt = |(mut process, handle): (ProcessInfo, OwnedHandle)| {
        let has_parent = process.parent.is_some_and(|parent| pids.contains(&parent));
        if !has_parent || children.contains_key(&process.pid) {
            process.parent = Some(own_pid());
            children.entry(process.pid).or_insert(handle);
        }
        process
    };
    members.into_iter().map(adopt).collect()
}

#[must_use]
pub fn own_process() -> Option<ProcessInfo> {
    all_processes().find(|process| process.pid == own_pid())
}

#[must_use]
pub fn process_ids() -> Vec<u32> {
    all_processes().map(|process| process.pid.id()).collect()
}

/// Returns the file name of the program that started this process.
pub(super) fn parent_program_name() -> Option<String> {
    let all: Vec<_> = all_processes().collect();
    let own = all.iter().find(|process| process.pid == own_pid())?;
    let parent = all.iter().find(|process| Some(process.pid) == own.parent)?;
    Some(parent.program_name.clone())
}

fn all_processes() -> impl Iterator<Item = ProcessInfo> {
    let processes = snapshot(TH32CS_SNAPPROCESS).ok();
    let mut is_first = true;
    let entries = std::iter::from_fn(move || {
        let handle = processes.as_ref()?.as_raw_handle();
        let mut entry = PROCESSENTRY32W {
            dwSize: size_u32::<PROCESSENTRY32W>(),
            ..PROCESSENTRY32W::default()
        };
        // SAFETY: the snapshot is open, and `entry` states its size.
        let is_found = unsafe {
            if std::mem::take(&mut is_first) {
                Process32FirstW(handle, &raw mut entry)
            } else {
                Process32NextW(handle, &raw mut entry)
            }
        };
        (is_found != 0).then_some(entry)
    });
    entries.filter_map(|entry| {
        let name = entry.szExeFile.split(|unit| *unit == 0).next()?;
        Some(ProcessInfo {
            pid: pid_of(entry.th32ProcessID)?,
            parent: pid_of(entry.th32ParentProcessID),
            program_name: String::from_utf16_lossy(name),
            has_terminal: false,
            is_in_foreground: false,
            signals: None,
        })
    })
}

pub(super) fn snapshot(contents: u32) -> io::Result<OwnedHandle> {
    // SAFETY: the function takes no pointers, and the caller owns the new handle.
    let handle = unsafe { HandleOrInvalid::from_raw_handle(CreateToolhelp32Snapshot(contents, 0)) };
    handle.try_into().map_err(|_| io::Error::last_os_error())
}

fn open_process(pid: Pid, access: u32) -> io::Result<OwnedHandle> {
    // SAFETY: the function takes no pointers, and the caller owns the new handle.
    unsafe { owned(OpenProcess(access, 0, pid.id())) }
}

fn has_exited(process: &OwnedHandle) -> bool {
    // SAFETY: the handle is open.
    unsafe { WaitForSingleObject(process.as_raw_handle(), 0) == WAIT_OBJECT_0 }
}

pub fn process_program(_pid: u32) -> io::Result<PathBuf> {
    Err(unavailable("details of other processes"))
}

pub fn process_arguments(_pid: u32) -> io::Result<Vec<String>> {
    Err(unavailable("details of other processes"))
}

pub fn process_context(_pid: u32) -> io::Result<ProcessContext> {
    Err(unavailable("details of other processes"))
}

#[must_use]
pub const fn shared_namespaces(_pid: u32) -> SharedNamespaces {
    SharedNamespaces {
        network: true,
        mounts: true,
    }
}

#[must_use]
pub const fn service_of_process(_pid: u32) -> Option<String> {
    None
}

#[must_use]
pub fn running_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default()
}

pub const fn detach_and_drop_privileges() {}
