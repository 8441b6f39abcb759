//! A replacement for Linux's vDSO, through which a program reads the simulated clocks without a system call.

/// The offset of the monotonic time in the image, in nanoseconds.
pub(crate) const MONOTONIC: u64 = 0x800;
/// The offset of the nanoseconds by which the wall clock is ahead of the monotonic clock.
pub(crate) const WALL_OFFSET: u64 = 0x808;
/// The offset of free space, for the arguments of calls that the simulator makes in the process.
pub(crate) const SCRATCH: u64 = 0x900;

const COUNTER_ADDRESS: u64 = 0x810;
const DYNAMIC: u64 = 0x100;
const HASH: u64 = 0x180;
const VERSIONS: u64 = 0x1c0;
const SYMBOLS: u64 = 0x200;
const STRINGS: u64 = 0x280;
const CLOCK_GETTIME: u64 = 0x300;
const GETCPU: u64 = 0x380;
const SIZE: u64 = 0x1000;

const NAMES: &[u8] = b"\0__vdso_getcpu\0__vdso_clock_gettime\0";

const CLOCK_GETTIME_CODE: &[&[u8]] = &[
    &[0x48, 0x8b, 0x05, 0x09, 0x05, 0, 0], // mov rax, [COUNTER_ADDRESS]
    &[0xfe, 0x00, 0x75, 0x07],             // inc byte [rax], and skip the call unless the byte wraps
    &[0xb8, 24, 0, 0, 0, 0x0f, 0x05],      // sched_yield()
    &[0x48, 0x8d, 0x0d, 0xe7, 0x04, 0, 0], // lea rcx, [MONOTONIC]
    &[0x48, 0x8b, 0x01],                   // mov rax, [rcx]
    &[0x85, 0xff, 0x74, 0x05],             // CLOCK_REALTIME jumps to the addition
    &[0x83, 0xff, 0x05, 0x75, 0x04],       // any clock but CLOCK_REALTIME_COARSE skips it
    &[0x48, 0x03, 0x41, 0x08],             // add rax, [WALL_OFFSET]
    &[0x31, 0xd2],                         // xor edx, edx
    &[0xb9, 0x00, 0xca, 0x9a, 0x3b],       // mov ecx, 1000000000
    &[0x48, 0xf7, 0xf1],                   // div rcx
    &[0x48, 0x89, 0x06],                   // mov [rsi], rax
    &[0x48, 0x89, 0x56, 0x08],             // mov [rsi + 8], rdx
    &[0x31, 0xc0, 0xc3],                   // return 0
];

const GETCPU_CODE: &[&[u8]] = &[
    &[0x31, 0xc0],                   // xor eax, eax
    &[0x48, 0x85, 0xff, 0x74, 0x02], // a null pointer skips the store
    &[0x89, 0x07, 0xc3],             // mov [rdi], eax; ret
];

/// Returns a shared object of one page. Each word packs adjacent ELF fields, with the first one in its low bits.
///
/// `counter` is the address of a writable byte. Every 256th read of a clock yields, so that a loop which waits for a time ends.
pub(crate) fn image(counter: u64) -> Vec<u8> {
    let words = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>();
    let function = |name: u64, address: u64| [name | 0x0001_0012 << 32, address, 0x40];
    let parts = [
        (0, b"\x7fELF\x02\x01\x01".to_vec()),
        // A shared object for x86-64, with two program headers at 0x40.
        (0x10, words(&[0x0000_0001_003e_0003, 0, 0x40, 0, 0x0038_0040 << 32, 0x0040_0002])),
        // PT_LOAD and PT_DYNAMIC.
        (0x40, words(&[5 << 32 | 1, 0, 0, 0, SIZE, SIZE, SIZE])),
        (0x78, words(&[4 << 32 | 2, DYNAMIC, DYNAMIC, DYNAMIC, 0x70, 0x70, 8])),
        (
            DYNAMIC,
            words(&[4, HASH, 5, STRINGS, 6, SYMBOLS, 10, NAMES.len() as u64, 11, 24, 0x6fff_fffc, VERSIONS]),
        ),
        // No symbol has a version, but Go expects the list with its base entry.
        (VERSIONS, words(&[0x0001_0001])),
        // One bucket, whose chain has the symbols 1 and 2.
        (HASH, words(&[3 << 32 | 1, 1, 2])),
        (SYMBOLS, words(&[[0; 3], function(1, GETCPU), function(15, CLOCK_GETTIME)].concat())),
        (STRINGS, NAMES.to_vec()),
        (CLOCK_GETTIME, CLOCK_GETTIME_CODE.concat()),
        (COUNTER_ADDRESS, words(&[counter])),
        (GETCPU, GETCPU_CODE.concat()),
    ];
    let mut image = vec![0; SIZE as usize];
    for (offset, bytes) in parts {
        image[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
    }
    image
}
