//! A safe interface to the system's Kerberos library. The library is loaded on first use, so the binary also runs without it.
//!
//! The calls read files and can wait for the key distribution center. They have no simulated implementation.
#![allow(unsafe_code)]

mod bindings;

use std::ffi::c_int;
use std::ptr::null_mut;
use std::sync::OnceLock;

use self::bindings::{
    Buffer, COMPLETE, CONTINUE_NEEDED, DUPLICATE_TOKEN, Functions, Handle, INDEFINITE, INTEGRITY_FLAG, KERBEROS,
    MAJOR_STATUS, MINOR_STATUS, MUTUAL_FLAG, Oid, OidSet, PRINCIPAL_NAME, Release, SERVICE_NAME, USAGE_ACCEPT,
    USAGE_INITIATE,
};

#[derive(Clone, Copy, Debug)]
pub struct Library(&'static Functions);

/// One side of a Kerberos exchange.
#[derive(Debug)]
pub struct Context {
    library: Library,
    /// Null before the first step. The library rejects a null context in all other calls.
    handle: Handle,
    credential: OwnedHandle,
    /// The server to authenticate to, or `None` on the server.
    server: Option<OwnedHandle>,
    is_established: bool,
}

/// A failed call to the library.
#[derive(Debug)]
pub struct CallError {
    /// A Kerberos or operating system error code.
    pub minor: i32,
    pub is_duplicate: bool,
    /// The library's message, which can quote the peer's token.
    pub text: String,
}

/// A name or a credential, which is released on drop.
#[derive(Debug)]
struct OwnedHandle(Handle, Release);

/// A buffer that the library allocates, which is released on drop.
struct Output(Buffer<'static>, Library);

impl Library {
    /// Returns the library, or the reason why it cannot be loaded. A failure is not cached, because the operator can install it.
    pub fn load() -> Result<Self, String> {
        static LOADED: OnceLock<Functions> = OnceLock::new();
        match LOADED.get() {
            Some(functions) => Ok(Self(functions)),
            None => Functions::load().map(|functions| Self(LOADED.get_or_init(|| functions))),
        }
    }

    /// Creates a server's context, with the keytab's keys for `principal` or else for any principal.
    pub fn accept(self, principal: Option<&str>) -> Result<Context, CallError> {
        self.create_context(principal, None)
    }

    /// Creates a client's context for mutual authentication with `server`, which has the form `service@host`.
    pub fn initiate(self, principal: Option<&str>, server: &str) -> Result<Context, CallError> {
        self.create_context(principal, Some(self.import_name(server, SERVICE_NAME)?))
    }

    /// Returns the name of a principal with its realm.
    pub fn qualify_principal(self, principal: &str) -> Result<Vec<u8>, CallError> {
        let name = self.import_name(principal, PRINCIPAL_NAME)?;
        let mut qualified = self.empty_name();
        // SAFETY: `name` is a live name, and `qualified` takes ownership of the result.
        self.call(|minor| unsafe { (self.0.canonicalize_name)(minor, name.0, KERBEROS, &mut qualified.0) })?;
        self.display_name(&qualified)
    }

    fn create_context(self, principal: Option<&str>, server: Option<OwnedHandle>) -> Result<Context, CallError> {
        let name = match principal {
            Some(principal) => self.import_name(principal, PRINCIPAL_NAME)?,
            None => self.empty_name(),
        };
        let usage = if server.is_some() { USAGE_INITIATE } else { USAGE_ACCEPT };
        let mechanisms = OidSet {
            count: 1,
            elements: KERBEROS,
        };
        let mut credential = OwnedHandle(null_mut(), self.0.release_cred);
        // SAFETY: `name` is null or a live name, the set has one element, and `credential` takes ownership of the result.
        self.call(|minor| unsafe {
            (self.0.acquire_cred)(
                minor,
                name.0,
                INDEFINITE,
                &mechanisms,
                usage,
                &mut credential.0,
                null_mut(),
                null_mut(),
            )
        })?;
        Ok(Context {
            library: self,
            handle: null_mut(),
            credential,
            server,
            is_established: false,
        })
    }

    fn import_name(self, text: &str, kind: &'static Oid) -> Result<OwnedHandle, CallError> {
        let mut name = self.empty_name();
        // SAFETY: the library copies the text, and `name` takes ownership of the result.
        self.call(|minor| unsafe { (self.0.import_name)(minor, &Buffer::new(text.as_bytes()), kind, &mut name.0) })?;
        Ok(name)
    }

    fn display_name(self, name: &OwnedHandle) -> Result<Vec<u8>, CallError> {
        let mut text = Output::new(self);
        // SAFETY: `name` is null, which the library rejects, or a live name. `text` takes ownership of the result.
        self.call(|minor| unsafe { (self.0.display_name)(minor, name.0, &mut text.0, null_mut()) })?;
        Ok(text.to_vec())
    }

    fn empty_name(self) -> OwnedHandle {
        OwnedHandle(null_mut(), self.0.release_name)
    }

    /// Runs a call and returns its major status. A failure is described immediately, because its details are local to the thread.
    fn call(self, function: impl FnOnce(*mut u32) -> u32) -> Result<u32, CallError> {
        let mut minor = 0_u32;
        match function(&raw mut minor) {
            major @ (COMPLETE | CONTINUE_NEEDED) => Ok(major),
            major => Err(CallError {
                minor: minor.cast_signed(),
                is_duplicate: major & DUPLICATE_TOKEN != 0,
                text: format!(
                    "{} ({})",
                    self.describe(major, MAJOR_STATUS),
                    self.describe(minor, MINOR_STATUS)
                ),
            }),
        }
    }

    fn describe(self, status: u32, kind: c_int) -> String {
        let mut text = Output::new(self);
        // SAFETY: the call accepts any status, and `text` takes ownership of the result.
        match unsafe { (self.0.display_status)(&mut 0, status, kind, null_mut(), &mut 0, &mut text.0) } {
            COMPLETE => String::from_utf8_lossy(&text.to_vec()).into_owned(),
            _ => format!("status {status}"),
        }
    }
}

impl Context {
    /// Processes the peer's token, and returns the token to send. A client starts with an empty token.
    pub fn step(&mut self, token: &[u8]) -> Result<Vec<u8>, CallError> {
        let library = self.library;
        let input = Buffer::new(token);
        let mut output = Output::new(library);
        let credential = self.credential.0;
        let none = null_mut();
        // SAFETY: `self` owns the handles, the library only reads `input`, and `output` takes ownership of the result.
        let status = library.call(|minor| unsafe {
            match &self.server {
                Some(server) => (library.0.init_sec_context)(
                    minor,
                    credential,
                    &mut self.handle,
                    server.0,
                    KERBEROS,
                    MUTUAL_FLAG | INTEGRITY_FLAG,
                    INDEFINITE,
                    none,
                    &input,
                    none,
                    &mut output.0,
                    none,
                    none,
                ),
                None => (library.0.accept_sec_context)(
                    minor,
                    &mut self.handle,
                    credential,
                    &input,
                    none,
                    none,
                    none,
                    &mut output.0,
                    none,
                    none,
                    none,
                ),
            }
        });
        self.is_established = matches!(status, Ok(COMPLETE));
        status.map(|_| output.to_vec())
    }

    pub fn is_established(&self) -> bool {
        self.is_established
    }

    /// Signs a message without encrypting it.
    pub fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, CallError> {
        let library = self.library;
        let input = Buffer::new(message);
        let mut output = Output::new(library);
        let none = null_mut();
        // SAFETY: `self` owns the context, the library only reads `input`, and `output` takes ownership of the result.
        library.call(|minor| unsafe { (library.0.wrap)(minor, self.handle, 0, 0, &input, none, &mut output.0) })?;
        Ok(output.to_vec())
    }

    /// Verifies a message that the peer has wrapped, and returns its content.
    pub fn unwrap(&mut self, message: &[u8]) -> Result<Vec<u8>, CallError> {
        let library = self.library;
        // The library may modify parts of the token in place, so it gets a writable copy.
        let mut copy = message.to_vec();
        let mut input = Buffer::new(message);
        input.value = copy.as_mut_ptr();
        let mut output = Output::new(library);
        let none = null_mut();
        // SAFETY: `self` owns the context, `copy` outlives the call, and `output` takes ownership of the result.
        library.call(|minor| unsafe { (library.0.unwrap)(minor, self.handle, &input, &mut output.0, none, none) })?;
        Ok(output.to_vec())
    }

    /// Returns the client's principal.
    pub fn initiator(&mut self) -> Result<Vec<u8>, CallError> {
        let library = self.library;
        let mut name = library.empty_name();
        let none = null_mut();
        // SAFETY: `self` owns the context, and `name` takes ownership of the result.
        library.call(|minor| unsafe {
            (library.0.inquire_context)(minor, self.handle, &mut name.0, none, none, none, none, none, none)
        })?;
        library.display_name(&name)
    }
}

// SAFETY: MIT Kerberos allows any thread to use a handle, as long as no two use it at the same time.
unsafe impl Send for Context {}
// SAFETY: every method that passes a handle to the library takes `&mut self`.
unsafe impl Sync for Context {}

impl Drop for Context {
    fn drop(&mut self) {
        if !self.handle.is_null() {
            // SAFETY: `self` owns the context, which is not used again.
            unsafe { (self.library.0.delete_sec_context)(&mut 0, &mut self.handle, null_mut()) };
        }
    }
}

impl Drop for OwnedHandle {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the function is the one for this kind of handle, which is not used again.
            unsafe { (self.1)(&mut 0, &raw mut self.0) };
        }
    }
}

impl Output {
    fn new(library: Library) -> Self {
        Self(Buffer::new(&[]), library)
    }

    fn to_vec(&self) -> Vec<u8> {
        if self.0.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has initialized `length` bytes at `value`, which are valid until the drop.
        unsafe { std::slice::from_raw_parts(self.0.value, self.0.length) }.to_vec()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // SAFETY: the buffer is empty or was allocated by the library, and is not used again.
        unsafe { (self.1.0.release_buffer)(&mut 0, &mut self.0) };
    }
}
