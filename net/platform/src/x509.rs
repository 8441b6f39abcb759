//! A safe interface to AWS-LC's X.509 path validation. Only `net/client/src/tls` calls it.
//!
//! Invariants: every C object belongs to one call and is freed when that call returns, so threads share nothing. Each
//! call leaves the thread's error queue empty, because rustls uses the same library.

use std::ffi::{CStr, c_int, c_long, c_ulong};
use std::ptr::null_mut;

use aws_lc_sys as sys;

/// One certificate of a path.
#[derive(Debug)]
pub struct Link<'a> {
    /// The certificate, in DER.
    pub der: &'a [u8],
    /// The extensions to enforce instead of the certificate's own, each in DER.
    pub extensions: Vec<Vec<u8>>,
}

/// The reason why a path is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// AWS-LC cannot parse a certificate or an extension, or is out of memory.
    Malformed,
    /// The certificate at this index has expired.
    Expired(usize),
    /// The certificate at this index is not valid yet.
    NotYetValid(usize),
    /// An issuer is not a CA.
    NotCa,
    /// The path is longer than an issuer allows.
    TooLong,
    /// A name violates an issuer's constraints. The text is AWS-LC's.
    NameNotAllowed(String),
    /// Another rule is violated. The text is AWS-LC's.
    Other(String),
}

/// Returns whether the key of `issuer` made the signature of `certificate`. Both are in DER.
pub fn is_signed_by(certificate: &[u8], issuer: &[u8]) -> bool {
    let _library = Library::enter();
    let (Ok(certificate), Ok(issuer)) = (parse(certificate), parse(issuer)) else { return false };
    // SAFETY: both certificates are alive, and the key belongs to `issuer`.
    unsafe {
        let key = sys::X509_get0_pubkey(issuer.pointer);
        !key.is_null() && sys::X509_verify(certificate.pointer, key) == 1
    }
}

/// Returns whether the key of the certificate `issuer` made the signature of a revocation list. Both are in DER.
pub fn is_list_signed_by(list: &[u8], issuer: &[u8]) -> bool {
    let _library = Library::enter();
    let (Ok(len), Ok(issuer)) = (c_long::try_from(list.len()), parse(issuer)) else { return false };
    // SAFETY: the parser reads at most `len` bytes and returns a new list. The key belongs to `issuer`, which is alive.
    unsafe {
        let list = Owned::new(sys::d2i_X509_CRL(null_mut(), &mut list.as_ptr(), len), sys::X509_CRL_free);
        let key = sys::X509_get0_pubkey(issuer.pointer);
        list.is_ok_and(|list| !key.is_null() && sys::X509_CRL_verify(list.pointer, key) == 1)
    }
}

/// Validates the signatures, dates, basic constraints, key usages, name constraints and policies of a path at the Unix
/// time `now`. The path starts with the leaf and ends with the trust anchor, which may be the leaf itself.
///
/// The caller has matched each issuer name with the next subject. AWS-LC would choose a path of its own by those names,
/// and would take any certificate with its issuer's name for a root, so it sees each name replaced by an index.
///
/// # Errors
/// The path is empty or invalid.
pub fn validate(path: &[Link<'_>], now: i64) -> Result<(), Error> {
    let _library = Library::enter();
    let certificates = path.iter().enumerate().map(|(index, link)| prepare(index, link));
    let certificates = certificates.collect::<Result<Vec<_>, _>>()?;
    let (anchor, below) = certificates.split_last().ok_or(Error::Malformed)?;
    let (trusted, untrusted) = (stack([anchor])?, stack(below.iter().skip(1))?);
    // SAFETY: the function returns a new store, which this destructor frees.
    let store = unsafe { Owned::new(sys::X509_STORE_new(), sys::X509_STORE_free) }?;
    // SAFETY: the function returns a new context, which this destructor frees.
    let context = unsafe { Owned::new(sys::X509_STORE_CTX_new(), sys::X509_STORE_CTX_free) }?;
    let flags = sys::X509_V_FLAG_PARTIAL_CHAIN | sys::X509_V_FLAG_POLICY_CHECK;
    // SAFETY: the context borrows the store, the stacks and their certificates. It is declared after them, so it is
    // dropped before them.
    let (code, index) = unsafe {
        let (context, leaf) = (context.pointer, certificates[0].pointer);
        check(sys::X509_STORE_CTX_init(context, store.pointer, leaf, untrusted.pointer.cast()))?;
        sys::X509_STORE_CTX_set0_trusted_stack(context, trusted.pointer.cast());
        sys::X509_STORE_CTX_set_flags(context, flags as c_ulong);
        // Without this static object, AWS-LC fails every path that requires a policy.
        let any_policy = sys::OBJ_nid2obj(sys::NID_any_policy);
        check(sys::X509_VERIFY_PARAM_add0_policy(sys::X509_STORE_CTX_get0_param(context), any_policy))?;
        sys::X509_STORE_CTX_set_time_posix(context, 0, now);
        if sys::X509_verify_cert(context) == 1 {
            return Ok(());
        }
        (sys::X509_STORE_CTX_get_error(context), sys::X509_STORE_CTX_get_error_depth(context))
    };
    Err(error(code, usize::try_from(index).unwrap_or(0).min(below.len())))
}

fn error(code: c_int, index: usize) -> Error {
    // SAFETY: the function returns a static string for every code.
    let text = unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(c_long::from(code))) };
    let text = text.to_string_lossy().into_owned();
    match code {
        sys::X509_V_ERR_CERT_HAS_EXPIRED => Error::Expired(index),
        sys::X509_V_ERR_CERT_NOT_YET_VALID => Error::NotYetValid(index),
        // The path is complete, so AWS-LC misses an issuer only if that issuer's key usage forbids signing.
        sys::X509_V_ERR_INVALID_CA | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY => Error::NotCa,
        sys::X509_V_ERR_PATH_LENGTH_EXCEEDED => Error::TooLong,
        sys::X509_V_ERR_PERMITTED_VIOLATION | sys::X509_V_ERR_EXCLUDED_VIOLATION => {
            Error::NameNotAllowed(text)
        }
        _ => Error::Other(text),
    }
}

/// Parses a certificate, and replaces its names and extensions. AWS-LC keeps the bytes that it parsed, and verifies the
/// signature against those bytes.
fn prepare(index: usize, link: &Link<'_>) -> Result<Owned<sys::X509>, Error> {
    let certificate = parse(link.der)?;
    let (subject, issuer) = (name(index)?, name(index + 1)?);
    // SAFETY: all three objects are alive. The setters copy the names, and a deleted extension belongs to the caller.
    unsafe {
        check(sys::X509_set_subject_name(certificate.pointer, subject.pointer))?;
        check(sys::X509_set_issuer_name(certificate.pointer, issuer.pointer))?;
        for position in (0..sys::X509_get_ext_count(certificate.pointer)).rev() {
            sys::X509_EXTENSION_free(sys::X509_delete_ext(certificate.pointer, position));
        }
    }
    for der in &link.extensions {
        let len = c_long::try_from(der.len()).map_err(|_| Error::Malformed)?;
        // SAFETY: the parser reads at most `len` bytes and returns a new extension, which `X509_add_ext` copies.
        unsafe {
            let extension = sys::d2i_X509_EXTENSION(null_mut(), &mut der.as_ptr(), len);
            let extension = Owned::new(extension, sys::X509_EXTENSION_free)?;
            check(sys::X509_add_ext(certificate.pointer, extension.pointer, -1))?;
        }
    }
    Ok(certificate)
}

fn parse(der: &[u8]) -> Result<Owned<sys::X509>, Error> {
    let len = c_long::try_from(der.len()).map_err(|_| Error::Malformed)?;
    // SAFETY: the parser reads at most `len` bytes, and returns a new certificate that does not borrow them.
    unsafe { Owned::new(sys::d2i_X509(null_mut(), &mut der.as_ptr(), len), sys::X509_free) }
}

/// Returns the name `CN=INDEX`.
fn name(index: usize) -> Result<Owned<sys::X509_NAME>, Error> {
    let text = index.to_string();
    let (bytes, len) = (text.as_ptr(), text.len().cast_signed());
    // SAFETY: the name is new, and the entry is a copy of the `len` bytes of `text`.
    unsafe {
        let name = Owned::new(sys::X509_NAME_new(), sys::X509_NAME_free)?;
        let (field, encoding) = (sys::NID_commonName, sys::MBSTRING_ASC);
        check(sys::X509_NAME_add_entry_by_NID(name.pointer, field, encoding, bytes, len, -1, 0))?;
        Ok(name)
    }
}

/// Returns a stack that points to the certificates without owning them.
fn stack<'a>(
    certificates: impl IntoIterator<Item = &'a Owned<sys::X509>>,
) -> Result<Owned<sys::OPENSSL_STACK>, Error> {
    // SAFETY: the function returns a new stack. This destructor frees the stack, but not its elements.
    let stack = unsafe { Owned::new(sys::OPENSSL_sk_new_null(), sys::OPENSSL_sk_free) }?;
    for certificate in certificates {
        // SAFETY: the stack is alive, and only stores the pointer.
        if unsafe { sys::OPENSSL_sk_push(stack.pointer, certificate.pointer.cast()) } == 0 {
            return Err(Error::Malformed);
        }
    }
    Ok(stack)
}

fn check(status: c_int) -> Result<(), Error> {
    if status == 1 { Ok(()) } else { Err(Error::Malformed) }
}

/// A C object, which is freed on drop. The pointer is never null.
struct Owned<T> {
    pointer: *mut T,
    free: unsafe extern "C" fn(*mut T),
}

impl<T> Owned<T> {
    /// Takes ownership of an object. A null pointer means that its constructor failed.
    ///
    /// # Safety
    /// `pointer` is null or has no other owner, and `free` is its destructor.
    unsafe fn new(pointer: *mut T, free: unsafe extern "C" fn(*mut T)) -> Result<Self, Error> {
        if pointer.is_null() { Err(Error::Malformed) } else { Ok(Self { pointer, free }) }
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: by the contract of `new`, this value is the only owner and `free` is the destructor.
        unsafe { (self.free)(self.pointer) }
    }
}

/// Initializes the library, and clears the thread's error queue on drop.
struct Library;

impl Library {
    fn enter() -> Self {
        sys::init();
        Self
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        // SAFETY: the function has no preconditions.
        unsafe { sys::ERR_clear_error() }
    }
}
