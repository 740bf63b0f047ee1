//! Job objects, which contain a process and all of its descendants.

use std::io;
use std::os::windows::io::{AsRawHandle as _, HandleOrNull, OwnedHandle, RawHandle};
use std::ptr::null;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::process::{Child, Command};
use windows_sys::Win32::System::Console::{CTRL_BREAK_EVENT, GenerateConsoleCtrlEvent};
use windows_sys::Win32::System::Diagnostics::ToolHelp::{
    TH32CS_SNAPTHREAD, THREADENTRY32, Thread32First, Thread32Next,
};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, IsProcessInJob, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
    SetInformationJobObject, TerminateJobObject,
};
use windows_sys::Win32::System::Threading::{
    CREATE_NEW_PROCESS_GROUP, CREATE_SUSPENDED, OpenThread, ResumeThread, THREAD_SUSPEND_RESUME,
};

use super::processes::snapshot;
use super::{Signal, check, size_u32};

/// Exit code of a process that weft has terminated.
pub(super) const TERMINATED_EXIT_CODE: u32 = 1;

#[derive(Debug)]
pub(super) struct JobObject(OwnedHandle);

impl JobObject {
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: both arguments are optional, and the caller owns the new handle.
        unsafe { owned(CreateJobObjectW(null(), null())) }.map(Self)
    }

    /// Makes Windows terminate the job's processes when this process exits, even if this process is killed.
    pub(super) fn terminate_on_exit(&self) -> io::Result<()> {
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE;
        // SAFETY: the handle is open, and the size matches the structure of this information class.
        check(unsafe {
            SetInformationJobObject(
                self.0.as_raw_handle(),
                JobObjectExtendedLimitInformation,
                (&raw const limits).cast(),
                size_u32::<JOBOBJECT_EXTENDED_LIMIT_INFORMATION>(),
            )
        })
    }

    /// Adds a process that was created suspended, and then resumes the process. A process that was already running could
    /// have started children outside the job.
    pub(super) fn add_and_resume(&self, process: RawHandle, id: u32) -> io::Result<()> {
        // SAFETY: Windows validates both handles.
        check(unsafe { AssignProcessToJobObject(self.0.as_raw_handle(), process) })?;
        let threads = snapshot(TH32CS_SNAPTHREAD)?;
        let mut entry = THREADENTRY32 {
            dwSize: size_u32::<THREADENTRY32>(),
            ..THREADENTRY32::default()
        };
        // SAFETY: the snapshot is open, `entry` states its size, and the thread handle is owned once it is open.
        unsafe {
            check(Thread32First(threads.as_raw_handle(), &raw mut entry))?;
            while entry.th32OwnerProcessID != id {
                check(Thread32Next(threads.as_raw_handle(), &raw mut entry))?;
            }
            let thread = owned(OpenThread(THREAD_SUSPEND_RESUME, 0, entry.th32ThreadID))?;
            check((ResumeThread(thread.as_raw_handle()) != u32::MAX).into())
        }
    }

    pub(super) fn contains(&self, process: &OwnedHandle) -> bool {
        let mut is_member = 0;
        // SAFETY: both handles are open, and `is_member` is valid for writing.
        let succeeded = unsafe {
            IsProcessInJob(
                process.as_raw_handle(),
                self.0.as_raw_handle(),
                &raw mut is_member,
            )
        };
        succeeded != 0 && is_member != 0
    }

    fn terminate(&self) -> io::Result<()> {
        // SAFETY: the handle is open.
        check(unsafe { TerminateJobObject(self.0.as_raw_handle(), TERMINATED_EXIT_CODE) })
    }
}

#[derive(Debug)]
pub struct ProcessGroup {
    job: JobObject,
    leader: u32,
    has_sent_stop: AtomicBool,
}

impl ProcessGroup {
    pub fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        let job = JobObject::new()?;
        let mut child = command
            .creation_flags(CREATE_SUSPENDED | CREATE_NEW_PROCESS_GROUP)
            .spawn()?;
        let leader = child.id().unwrap_or_default();
        let handle = child.raw_handle().unwrap_or_default();
        if let Err(error) = job.add_and_resume(handle, leader) {
            let _ = child.start_kill();
            return Err(error);
        }
        let group = Self {
            job,
            leader,
            has_sent_stop: AtomicBool::new(false),
        };
        Ok((child, group))
    }

    /// The first stop signal is sent as Ctrl-Break, the only console event that can be sent to one group. Any further
    /// stop signal terminates the group.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match signal {
            Signal::INT | Signal::TERM if !self.has_sent_stop.swap(true, Ordering::Relaxed) => {
                // SAFETY: the function takes no pointers.
                let sent = unsafe { GenerateConsoleCtrlEvent(CTRL_BREAK_EVENT, self.leader) };
                // Sending fails if this process has no console.
                check(sent).or_else(|_| self.job.terminate())
            }
            Signal::INT | Signal::TERM | Signal::KILL => self.job.terminate(),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Takes ownership of the result of a function that returns null on failure.
///
/// # Safety
///
/// `handle` must be null, or an open handle that nothing else closes.
pub(super) unsafe fn owned(handle: RawHandle) -> io::Result<OwnedHandle> {
    // SAFETY: guaranteed by the caller.
    let handle = unsafe { HandleOrNull::from_raw_handle(handle) };
    handle.try_into().map_err(|_| io::Error::last_os_error())
}
