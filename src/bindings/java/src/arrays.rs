//! Copies bytes from and to the JVM's arrays.

use std::ptr::null_mut;

use jni_sys::{JNIEnv, jbyteArray, jint};

pub(crate) unsafe fn bytes_of(env: *mut JNIEnv, array: jbyteArray, len: jint) -> Vec<u8> {
    let mut bytes = vec![0_u8; usize::try_from(len).unwrap_or(0)];
    // SAFETY: `bytes` has room for `len` bytes, and the caller's array has as many.
    unsafe { ((**env).v1_1.GetByteArrayRegion)(env, array, 0, len, bytes.as_mut_ptr().cast()) };
    bytes
}

/// Null if the JVM has no memory.
pub(crate) unsafe fn new_array(env: *mut JNIEnv, bytes: &[u8]) -> jbyteArray {
    let Ok(len) = jint::try_from(bytes.len()) else { return null_mut() };
    // SAFETY: the environment is valid, and the new array has `len` bytes, like `bytes`.
    unsafe {
        let jni = &(**env).v1_1;
        let array = (jni.NewByteArray)(env, len);
        if !array.is_null() {
            (jni.SetByteArrayRegion)(env, array, 0, len, bytes.as_ptr().cast());
        }
        array
    }
}
