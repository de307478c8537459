//! Kerberos by MIT's GSS-API library, with the feature `gssapi`.
//!
//! The binding is our own, because the crates that wrap this library cannot name a keytab: they leave that to a
//! variable of the process, and each listener may have its own.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::io;
use std::ptr::{null, null_mut};

use ottla_base::env::kerberos::{Context, Identity, Kerberos};

use crate::exit_guard::enter_library;

type Handle = *mut c_void;

/// `gss_buffer_desc`
#[repr(C)]
struct Buffer {
    len: usize,
    bytes: *mut c_void,
}

/// `gss_key_value_set_desc`
#[repr(C)]
struct Store {
    count: u32,
    pairs: *const [*const c_char; 2],
}

const CONTINUE_NEEDED: u32 = 1;
const INITIATE: c_int = 1;
const ACCEPT: c_int = 2;
/// Mutual authentication, sequence numbers and integrity.
const FLAGS: u32 = 2 | 8 | 32;
const GSS_CODE: c_int = 1;
const MECHANISM_CODE: c_int = 2;

#[rustfmt::skip]
#[link(name = "gssapi_krb5")]
unsafe extern "C" {
    static GSS_C_NT_HOSTBASED_SERVICE: Handle;
    static GSS_KRB5_NT_PRINCIPAL_NAME: Handle;
    static gss_mech_krb5: Handle;
    static gss_mech_set_krb5: Handle;

    fn gss_import_name(minor: *mut u32, text: *const Buffer, kind: Handle, name: *mut Handle) -> u32;
    fn gss_display_name(minor: *mut u32, name: Handle, text: *mut Buffer, kind: *mut Handle) -> u32;
    fn gss_acquire_cred_from(minor: *mut u32, name: Handle, lifetime: u32, mechanisms: Handle, usage: c_int,
        store: *const Store, credential: *mut Handle, actual: *mut Handle, remaining: *mut u32) -> u32;
    fn gss_init_sec_context(minor: *mut u32, credential: Handle, context: *mut Handle, target: Handle,
        mechanism: Handle, flags: u32, lifetime: u32, bindings: Handle, input: *const Buffer, actual: *mut Handle,
        output: *mut Buffer, granted: *mut u32, remaining: *mut u32) -> u32;
    fn gss_accept_sec_context(minor: *mut u32, context: *mut Handle, credential: Handle, input: *const Buffer,
        bindings: Handle, source: *mut Handle, mechanism: *mut Handle, output: *mut Buffer, granted: *mut u32,
        remaining: *mut u32, delegated: *mut Handle) -> u32;
    fn gss_wrap(minor: *mut u32, context: Handle, encrypt: c_int, quality: u32, input: *const Buffer,
        encrypted: *mut c_int, output: *mut Buffer) -> u32;
    fn gss_unwrap(minor: *mut u32, context: Handle, input: *const Buffer, output: *mut Buffer,
        encrypted: *mut c_int, quality: *mut u32) -> u32;
    fn gss_display_status(minor: *mut u32, status: u32, kind: c_int, mechanism: Handle, more: *mut u32,
        text: *mut Buffer) -> u32;
    fn gss_release_buffer(minor: *mut u32, buffer: *mut Buffer) -> u32;
    fn gss_release_name(minor: *mut u32, name: *mut Handle) -> u32;
    fn gss_release_cred(minor: *mut u32, credential: *mut Handle) -> u32;
    fn gss_delete_sec_context(minor: *mut u32, context: *mut Handle, output: *mut Buffer) -> u32;
}

#[link(name = "krb5")]
unsafe extern "C" {
    fn krb5_init_context(context: *mut Handle) -> i32;
    fn krb5_get_default_realm(context: Handle, realm: *mut *mut c_char) -> i32;
    fn krb5_free_default_realm(context: Handle, realm: *mut c_char);
    fn krb5_free_context(context: Handle);
}

pub(super) struct SystemKerberos;

impl Kerberos for SystemKerberos {
    fn accept(&self, own: &Identity) -> io::Result<Box<dyn Context>> {
        let store = Vec::from_iter(own.keytab.clone().map(|path| (c"keytab", path)));
        Ok(Box::new(SystemContext::new(own, ACCEPT, &store)?))
    }

    fn initiate(&self, own: &Identity, service: &str, host: &str) -> io::Result<Box<dyn Context>> {
        let mut store = Vec::from_iter(own.keytab.clone().map(|path| (c"client_keytab", path)));
        // With a keytab the library gets and renews tickets itself. They stay in this process.
        let principal = own.principal.as_deref().unwrap_or_default();
        let private = own.keytab.as_ref().map(|path| format!("MEMORY:ottla {principal} {path}"));
        store.extend(private.or_else(|| own.ticket_cache.clone()).map(|name| (c"ccache", name)));
        let mut context = SystemContext::new(own, INITIATE, &store)?;
        // SAFETY: the library never changes this static.
        context.peer =
            Name::new(&format!("{service}@{host}"), unsafe { GSS_C_NT_HOSTBASED_SERVICE })?;
        Ok(Box::new(context))
    }
}

/// Owns a `gss_name_t`, or is null.
struct Name(Handle);

impl Name {
    fn new(text: &str, kind: Handle) -> io::Result<Name> {
        let mut name = Name(null_mut());
        // SAFETY: the text outlives the call, and `kind` is one of the library's name types.
        call(|minor| unsafe {
            gss_import_name(minor, &input(text.as_bytes()), kind, &mut name.0)
        })?;
        Ok(name)
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        let _entered = enter_library();
        // SAFETY: the handle is ours, or null, which is ignored.
        unsafe { gss_release_name(&mut 0, &mut self.0) };
    }
}

struct SystemContext {
    usage: c_int,
    credential: Handle,
    /// Null before the first step.
    context: Handle,
    peer: Name,
}

// SAFETY: the library's handles belong to no thread, and only their owner uses them.
unsafe impl Send for SystemContext {}

impl SystemContext {
    fn new(own: &Identity, usage: c_int, store: &[(&CStr, String)]) -> io::Result<SystemContext> {
        // SAFETY: the library never changes these statics.
        let (kind, mechanisms) = unsafe { (GSS_KRB5_NT_PRINCIPAL_NAME, gss_mech_set_krb5) };
        let name =
            own.principal.as_deref().map_or(Ok(Name(null_mut())), |it| Name::new(it, kind))?;
        let values = store.iter().map(|(_, value)| CString::new(value.as_str()));
        let values: Vec<CString> = values.collect::<Result<_, _>>()?;
        let pairs =
            store.iter().zip(&values).map(|((key, _), value)| [key.as_ptr(), value.as_ptr()]);
        let pairs: Vec<_> = pairs.collect();
        let store = Store { count: pairs.len() as u32, pairs: pairs.as_ptr() };
        let store: *const Store = if pairs.is_empty() { null() } else { &store };
        let mut credential = null_mut();
        // SAFETY: the name and the strings of the store outlive the call; the last two results are optional.
        call(|minor| unsafe {
            let (found, no_list, no_time) = (&mut credential, null_mut(), null_mut());
            gss_acquire_cred_from(
                minor,
                name.0,
                u32::MAX,
                mechanisms,
                usage,
                store,
                found,
                no_list,
                no_time,
            )
        })?;
        Ok(SystemContext { usage, credential, context: null_mut(), peer: Name(null_mut()) })
    }
}

impl Context for SystemContext {
    #[rustfmt::skip]
    fn step(&mut self, token: &[u8]) -> io::Result<(Vec<u8>, bool)> {
        let SystemContext { usage, credential, context, peer } = self;
        let token = input(token);
        // SAFETY: the handles are ours, the token outlives the call, and the results that are null are optional.
        let (token, major) = output(|minor, out| unsafe {
            if *usage == INITIATE {
                gss_init_sec_context(minor, *credential, context, peer.0, gss_mech_krb5, FLAGS, 0, null_mut(),
                    &token, null_mut(), out, null_mut(), null_mut())
            } else {
                *peer = Name(null_mut());
                gss_accept_sec_context(minor, context, *credential, &token, null_mut(), &mut peer.0, null_mut(),
                    out, null_mut(), null_mut(), null_mut())
            }
        })?;
        Ok((token, major != CONTINUE_NEEDED))
    }

    fn wrap(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        // SAFETY: the context is ours, and the message outlives the call.
        let wrap = |minor, out| unsafe {
            gss_wrap(minor, self.context, 0, 0, &input(message), null_mut(), out)
        };
        Ok(output(wrap)?.0)
    }

    fn unwrap_message(&mut self, wrapped: &[u8]) -> io::Result<Vec<u8>> {
        // SAFETY: the context is ours, and the message outlives the call.
        let unwrap = |minor, out| unsafe {
            gss_unwrap(minor, self.context, &input(wrapped), out, null_mut(), null_mut())
        };
        Ok(output(unwrap)?.0)
    }

    fn peer(&self) -> io::Result<String> {
        // SAFETY: the name is ours, or null, which is an error.
        let (text, _) =
            output(|minor, out| unsafe { gss_display_name(minor, self.peer.0, out, null_mut()) })?;
        String::from_utf8(text)
            .map_err(|_| io::Error::other("Kerberos: the principal is not UTF-8"))
    }

    fn default_realm(&self) -> String {
        let (mut context, mut realm, mut text) = (null_mut(), null_mut(), String::new());
        let _entered = enter_library();
        // SAFETY: each pointer is used only after the call that sets it has succeeded, and is freed once.
        unsafe {
            if krb5_init_context(&mut context) == 0 {
                if krb5_get_default_realm(context, &mut realm) == 0 {
                    text = CStr::from_ptr(realm).to_string_lossy().into_owned();
                    krb5_free_default_realm(context, realm);
                }
                krb5_free_context(context);
            }
        }
        text
    }
}

impl Drop for SystemContext {
    fn drop(&mut self) {
        let _entered = enter_library();
        // SAFETY: both handles are ours, or null, which is ignored.
        unsafe {
            gss_delete_sec_context(&mut 0, &mut self.context, null_mut());
            gss_release_cred(&mut 0, &mut self.credential);
        }
    }
}

/// The library only reads it.
fn input(bytes: &[u8]) -> Buffer {
    Buffer { len: bytes.len(), bytes: bytes.as_ptr().cast_mut().cast() }
}

/// Runs a function of the library, and returns its status if that is a success.
fn call(function: impl FnOnce(*mut u32) -> u32) -> io::Result<u32> {
    let _entered = enter_library();
    let mut minor = 0;
    match function(&mut minor) {
        major @ (0 | CONTINUE_NEEDED) => Ok(major),
        major => {
            let (status, kind) =
                if minor == 0 { (major, GSS_CODE) } else { (minor, MECHANISM_CODE) };
            // SAFETY: all pointers are to locals, and the mechanism is optional.
            let (text, _) = filled(|out| unsafe {
                gss_display_status(&mut 0, status, kind, null_mut(), &mut 0, out)
            });
            let text = String::from_utf8_lossy(&text);
            Err(io::Error::other(format!("Kerberos: {}", text.trim_end_matches('\0'))))
        }
    }
}

/// As `call`, for a function that fills a buffer.
fn output(function: impl FnOnce(*mut u32, *mut Buffer) -> u32) -> io::Result<(Vec<u8>, u32)> {
    let (bytes, major) = filled(|out| call(|minor| function(minor, out)));
    Ok((bytes, major?))
}

fn filled<T>(function: impl FnOnce(*mut Buffer) -> T) -> (Vec<u8>, T) {
    let _entered = enter_library();
    let mut buffer = Buffer { len: 0, bytes: null_mut() };
    let result = function(&mut buffer);
    if buffer.bytes.is_null() {
        return (Vec::new(), result);
    }
    // SAFETY: the library has allocated `len` bytes there. They are copied before they are released.
    let bytes =
        unsafe { std::slice::from_raw_parts(buffer.bytes.cast::<u8>(), buffer.len) }.to_vec();
    // SAFETY: the buffer is the library's, and is released once.
    unsafe { gss_release_buffer(&mut 0, &mut buffer) };
    (bytes, result)
}
