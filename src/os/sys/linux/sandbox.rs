//! For tests: a thread on which the kernel refuses some system calls, as a container's may.

use std::ffi::c_long;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, sock_filter};

/// The calls that a kernel or a sandbox may lack, and for which there is a plain way.
pub(crate) const OPTIONAL_CALLS: [c_long; 11] = [
    libc::SYS_preadv2,
    libc::SYS_pwritev,
    libc::SYS_mincore,
    libc::SYS_fallocate,
    FADVISE,
    libc::SYS_sync_file_range,
    libc::SYS_msync,
    libc::SYS_syncfs,
    SENDFILE,
    libc::SYS_flock,
    libc::SYS_setsockopt,
];

/// The crate libc lacks these numbers for ARM64.
const FADVISE: c_long = if cfg!(target_arch = "x86_64") { 221 } else { 223 };
const SENDFILE: c_long = if cfg!(target_arch = "x86_64") { 40 } else { 71 };

/// Runs `test` on a runtime all of whose threads get `errno` for `calls`.
pub(crate) fn without(calls: &[c_long], errno: i32, test: impl AsyncFnOnce() + Send) {
    std::thread::scope(|threads| {
        threads.spawn(|| {
            refuse(calls, errno);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(test());
        });
    });
}

/// The filter holds for this thread, and for those that it starts.
fn refuse(calls: &[c_long], errno: i32) {
    let step = |code: u32, skip_if_false, k| sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip_if_false,
        k,
    };

    // The number of the call is the first word of the filter's input.
    let mut steps = vec![step(BPF_LD | BPF_W | BPF_ABS, 0, 0)];
    for call in calls {
        steps.push(step(BPF_JMP | BPF_JEQ | BPF_K, 1, *call as u32));
        steps.push(step(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ERRNO | errno as u32));
    }
    steps.push(step(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ALLOW));

    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: the kernel copies the program, which outlives the call.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(
            libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program),
            0
        );
    }
}
