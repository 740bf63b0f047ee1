//! Information about the machine, and about the resources that this process uses.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use if_addrs::IfAddr;
use windows_registry::LOCAL_MACHINE;
use windows_sys::Win32::Foundation::FILETIME;
use windows_sys::Win32::System::ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS};
use windows_sys::Win32::System::SystemInformation::{
    ComputerNamePhysicalDnsHostname, GetComputerNameExW, GetTickCount64, GlobalMemoryStatusEx,
    MEMORYSTATUSEX,
};
use windows_sys::Win32::System::Threading::{
    GetCurrentProcess, GetProcessHandleCount, GetProcessTimes,
};

use super::{check, size_u32, unavailable};
use crate::platform::default_route::mark_default_routes;
use crate::platform::{InterfaceAddress, KernelNames, MemoryUsage, ProcessorInfo, link_flags};

const VERSION_KEY: &str = r"SOFTWARE\Microsoft\Windows NT\CurrentVersion";
const MACHINE_ID_KEY: &str = r"SOFTWARE\Microsoft\Cryptography";
const BOOT_COUNTER_KEY: &str =
    r"SYSTEM\CurrentControlSet\Control\Session Manager\Memory Management\PrefetchParameters";

#[must_use]
pub fn kernel_names() -> KernelNames {
    let release = || {
        let key = LOCAL_MACHINE.open(VERSION_KEY).ok()?;
        let major = key.get_u32("CurrentMajorVersionNumber").ok()?;
        let minor = key.get_u32("CurrentMinorVersionNumber").ok()?;
        let build = key.get_string("CurrentBuildNumber").ok()?;
        Some(format!("{major}.{minor}.{build}"))
    };
    KernelNames {
        host_name: host_name(),
        release: release().unwrap_or_default(),
        machine: std::env::consts::ARCH.to_owned(),
    }
}

/// Returns the DNS host name, as Consul does. The NetBIOS name is in upper case and cut to 15 characters.
#[must_use]
pub fn host_name() -> String {
    let mut units = [0; 256];
    let mut length = units.len() as u32;
    // SAFETY: the buffer's length is passed with the buffer.
    let succeeded = unsafe {
        GetComputerNameExW(
            ComputerNamePhysicalDnsHostname,
            units.as_mut_ptr(),
            &raw mut length,
        )
    };
    let name = units.get(..length as usize).filter(|_| succeeded != 0);
    String::from_utf16_lossy(name.unwrap_or_default())
}

#[must_use]
pub fn boot_id() -> Option<String> {
    let key = LOCAL_MACHINE.open(BOOT_COUNTER_KEY).ok()?;
    Some(key.get_u32("BootId").ok()?.to_string())
}

#[must_use]
pub fn machine_ids() -> Vec<String> {
    let key = LOCAL_MACHINE.open(MACHINE_ID_KEY);
    Vec::from_iter(key.and_then(|key| key.get_string("MachineGuid")).ok())
}

#[must_use]
pub fn uptime() -> Duration {
    // SAFETY: the function takes no arguments.
    Duration::from_millis(unsafe { GetTickCount64() })
}

pub fn memory_statistics() -> io::Result<BTreeMap<String, u64>> {
    let mut status = MEMORYSTATUSEX {
        dwLength: size_u32::<MEMORYSTATUSEX>(),
        ..MEMORYSTATUSEX::default()
    };
    // SAFETY: `status` states its size.
    check(unsafe { GlobalMemoryStatusEx(&raw mut status) })?;
    Ok(BTreeMap::from([
        ("MemTotal".to_owned(), status.ullTotalPhys),
        ("MemAvailable".to_owned(), status.ullAvailPhys),
        ("MemFree".to_owned(), status.ullAvailPhys),
    ]))
}

pub fn processors() -> io::Result<Vec<ProcessorInfo>> {
    Err(unavailable("details of processors"))
}

pub fn file_system_type(_mount_point: &str) -> io::Result<String> {
    Err(unavailable("types of file systems"))
}

/// Interfaces have the names that `Get-NetAdapter` shows, such as `Ethernet 2`.
pub fn network_interfaces() -> io::Result<Vec<InterfaceAddress>> {
    let convert = |interface: if_addrs::Interface| {
        let kind = if interface.is_loopback() {
            link_flags::LOOPBACK | link_flags::MULTICAST
        } else if interface.is_p2p() {
            link_flags::POINT_TO_POINT | link_flags::MULTICAST
        } else {
            link_flags::BROADCAST | link_flags::MULTICAST
        };
        let up = interface.is_oper_up();
        InterfaceAddress {
            address: interface.ip(),
            prefix: match &interface.addr {
                IfAddr::V4(address) => address.prefixlen,
                IfAddr::V6(address) => address.prefixlen,
            },
            up,
            link_flags: if up { kind | link_flags::UP } else { kind },
            has_default_route: false,
            name: interface.name,
        }
    };
    let mut addresses: Vec<_> = if_addrs::get_if_addrs()?.into_iter().map(convert).collect();
    mark_default_routes(&mut addresses);
    Ok(addresses)
}

#[must_use]
pub fn memory_usage() -> MemoryUsage {
    let mut counters = PROCESS_MEMORY_COUNTERS::default();
    let size = size_u32::<PROCESS_MEMORY_COUNTERS>();
    // SAFETY: the size is passed with the structure.
    let is_known =
        unsafe { K32GetProcessMemoryInfo(GetCurrentProcess(), &raw mut counters, size) } != 0;
    MemoryUsage {
        resident_bytes: is_known.then_some(counters.WorkingSetSize as u64),
        virtual_bytes: is_known.then_some(counters.PagefileUsage as u64),
    }
}

#[must_use]
pub fn cpu_time() -> Duration {
    let [mut created, mut exited, mut kernel, mut user] = [FILETIME::default(); 4];
    // SAFETY: the four outputs are valid for writing.
    unsafe {
        GetProcessTimes(
            GetCurrentProcess(),
            &raw mut created,
            &raw mut exited,
            &raw mut kernel,
            &raw mut user,
        );
    }
    let ticks =
        |time: FILETIME| u64::from(time.dwHighDateTime) << 32 | u64::from(time.dwLowDateTime);
    // A tick is 100 ns.
    Duration::from_micros((ticks(kernel) + ticks(user)) / 10)
}

/// Counts all handles, which include files and sockets.
#[must_use]
pub fn open_file_count() -> Option<u64> {
    let mut count = 0;
    // SAFETY: `count` is valid for writing.
    unsafe { GetProcessHandleCount(GetCurrentProcess(), &raw mut count) };
    (count > 0).then_some(count.into())
}

/// Returns the fixed limit on the handles of a process.
#[must_use]
pub const fn open_file_limit() -> Option<u64> {
    Some(1 << 24)
}

pub const fn raise_open_file_limit() {}
