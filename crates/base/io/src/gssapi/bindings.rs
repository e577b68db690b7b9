//! The C interface of GSS-API (RFC 2744), resolved from the system's MIT Kerberos library at run time.

use std::ffi::{CStr, c_int, c_void};
use std::marker::PhantomData;
use std::ptr::NonNull;

/// An opaque name, credential or context. Null means that there is none.
pub(super) type Handle = *mut c_void;
/// An optional argument for which Klamm always passes null.
type Unused = *mut c_void;
/// A function that frees a handle.
pub(super) type Release = unsafe extern "C" fn(*mut u32, *mut Handle) -> u32;

/// `gss_buffer_desc`.
#[repr(C)]
pub(super) struct Buffer<'a> {
    pub(super) length: usize,
    pub(super) value: *const u8,
    bytes: PhantomData<&'a [u8]>,
}

/// `gss_OID_desc`.
#[repr(C)]
#[cfg_attr(all(target_os = "macos", target_arch = "x86_64"), repr(packed(2)))]
pub(super) struct Oid {
    length: u32,
    elements: *const u8,
}

/// `gss_OID_set_desc`.
#[repr(C)]
pub(super) struct OidSet {
    pub(super) count: usize,
    pub(super) elements: *const Oid,
}

/// Declares the functions. Each takes the minor status as its first argument, and returns the major status.
macro_rules! functions {
    ($($name:ident($($argument:ty),*);)*) => {
        #[derive(Debug)]
        pub(super) struct Functions {
            $(pub(super) $name: unsafe extern "C" fn(*mut u32, $($argument),*) -> u32,)*
        }

        impl Functions {
            /// Loads the library, which is never unloaded. Returns the dynamic linker's message on failure.
            pub(super) fn load() -> Result<Self, String> {
                // SAFETY: the name ends with a null byte, and the library's initializers have no preconditions.
                let library = check(unsafe { libc::dlopen(FILE_NAME.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) })?;
                Ok(Self {
                    $($name: {
                        type Function = unsafe extern "C" fn(*mut u32, $($argument),*) -> u32;
                        let name = concat!("gss_", stringify!($name), "\0");
                        // SAFETY: the library is open, and the name ends with a null byte.
                        let symbol = check(unsafe { libc::dlsym(library.as_ptr(), name.as_ptr().cast()) })?;
                        // SAFETY: RFC 2744 defines this signature for the symbol.
                        unsafe { std::mem::transmute::<NonNull<c_void>, Function>(symbol) }
                    },)*
                })
            }
        }
    };
}

functions! {
    import_name(&Buffer<'_>, &Oid, &mut Handle);
    canonicalize_name(Handle, &Oid, &mut Handle);
    display_name(Handle, &mut Buffer<'_>, Unused);
    acquire_cred(Handle, u32, &OidSet, c_int, &mut Handle, Unused, Unused);
    init_sec_context(Handle, &mut Handle, Handle, &Oid, u32, u32, Unused, &Buffer<'_>, Unused, &mut Buffer<'_>, Unused, Unused);
    accept_sec_context(&mut Handle, Handle, &Buffer<'_>, Unused, Unused, Unused, &mut Buffer<'_>, Unused, Unused, Unused);
    inquire_context(Handle, &mut Handle, Unused, Unused, Unused, Unused, Unused, Unused);
    wrap(Handle, c_int, u32, &Buffer<'_>, Unused, &mut Buffer<'_>);
    unwrap(Handle, &Buffer<'_>, &mut Buffer<'_>, Unused, Unused);
    display_status(u32, c_int, Unused, &mut u32, &mut Buffer<'_>);
    release_buffer(&mut Buffer<'_>);
    release_name(*mut Handle);
    release_cred(*mut Handle);
    delete_sec_context(&mut Handle, Unused);
}

impl<'a> Buffer<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self {
            length: bytes.len(),
            value: if bytes.is_empty() {
                std::ptr::null()
            } else {
                bytes.as_ptr()
            },
            bytes: PhantomData,
        }
    }
}

impl Oid {
    const fn new(encoded: &'static [u8]) -> Self {
        Self {
            length: encoded.len() as u32,
            elements: encoded.as_ptr(),
        }
    }
}

/// Converts the result of `dlopen` or `dlsym`.
fn check(result: *mut c_void) -> Result<NonNull<c_void>, String> {
    NonNull::new(result).ok_or_else(|| {
        // SAFETY: the call has no preconditions, and its state is local to the thread.
        let message = unsafe { libc::dlerror() };
        if message.is_null() {
            return "the dynamic linker reported no reason".to_owned();
        }
        // SAFETY: the message is a C string that is valid until this thread's next call to the dynamic linker.
        unsafe { CStr::from_ptr(message) }.to_string_lossy().into_owned()
    })
}

const FILE_NAME: &CStr = if cfg!(target_os = "macos") {
    c"libgssapi_krb5.2.2.dylib"
} else {
    c"libgssapi_krb5.so.2"
};
/// The Kerberos 5 mechanism, 1.2.840.113554.1.2.2.
pub(super) const KERBEROS: &Oid = &Oid::new(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02");
/// The type of a name such as `alice@EXAMPLE.COM`, 1.2.840.113554.1.2.2.1.
pub(super) const PRINCIPAL_NAME: &Oid = &Oid::new(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01");
/// The type of a name such as `kafka@host`, 1.2.840.113554.1.2.1.4.
pub(super) const SERVICE_NAME: &Oid = &Oid::new(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04");
pub(super) const COMPLETE: u32 = 0;
pub(super) const CONTINUE_NEEDED: u32 = 1;
pub(super) const DUPLICATE_TOKEN: u32 = 2;
pub(super) const MUTUAL_FLAG: u32 = 2;
pub(super) const INTEGRITY_FLAG: u32 = 32;
pub(super) const INDEFINITE: u32 = u32::MAX;
pub(super) const USAGE_INITIATE: c_int = 1;
pub(super) const USAGE_ACCEPT: c_int = 2;
pub(super) const MAJOR_STATUS: c_int = 1;
pub(super) const MINOR_STATUS: c_int = 2;
